//! Serves one client. One thread submits its requests, and another writes their replies in the same order.

use std::io::{self, BufReader, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::{collections::VecDeque, thread, time::Duration};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use quorate::{Group, Pending};

use crate::socket::{is_readable, is_reset, send_some};
use crate::store::{Command, Reply, Store};
use crate::{CHECK_INTERVAL, CLIENT_TIMEOUT, arguments, is_draining, resp, waiters::Waiters};

/// How many of a connection's requests may wait for the cluster.
const PIPELINE_MAX: usize = 256;
/// Consecutive replies are sent together, up to this size.
const FLUSH_BYTES: usize = 8 << 10;
/// Once its unsent replies exceed this size, a client must read before it gets more.
const UNSENT_BYTES_MAX: usize = 64 << 20;
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

enum Response {
    Pending(Pending<Reply>),
    Ready(Reply),
    /// The reply to `HELLO`, which may also switch the protocol version.
    Hello(Option<u8>),
    /// Ends the connection, with or without a last reply.
    Close(Option<Reply>),
}

/// Returns once the connection has ended, or has been drained.
pub fn serve(mut socket: &TcpStream, group: &Group<Store>, waiters: &Waiters) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (responses, queued) = bounded(PIPELINE_MAX);
    let write = move || match write_replies(socket, queued) {
        Ok(()) => socket.shutdown(Shutdown::Write),
        Err(_) => socket.shutdown(Shutdown::Both),
    };
    thread::scope(|scope| {
        let writer = thread::Builder::new().spawn_scoped(scope, write)?;
        read_requests(socket, group, waiters, responses);
        // Discard further input, because closing a socket with unread data resets it and loses replies.
        socket.set_read_timeout(Some(CHECK_INTERVAL))?;
        while io::copy(&mut socket, &mut io::sink()).is_err() && !writer.is_finished() {}
        Ok(())
    })
}

fn read_requests(socket: &TcpStream, group: &Group<Store>, waiters: &Waiters, responses: Sender<Response>) {
    let mut input = BufReader::new(socket);
    let mut is_in_transaction = false;
    while !is_draining() {
        if input.buffer().is_empty() && !is_readable(socket, CHECK_INTERVAL) {
            continue;
        }
        let response = match resp::read_request(&mut input) {
            Ok(words) if words.is_empty() => continue,
            // Reject the whole transaction, because clients do not wait for the reply to `MULTI`.
            Ok(words) if is_in_transaction || words[0].eq_ignore_ascii_case(b"MULTI") => {
                is_in_transaction = !matches!(&words[0].to_ascii_uppercase()[..], b"EXEC" | b"DISCARD");
                Response::Ready(Reply::error("transactions are not supported"))
            }
            Ok(words) => submit(&words, socket, group, waiters).unwrap_or_else(Response::Ready),
            Err(error) if error.kind() != ErrorKind::InvalidData => return,
            Err(violation) => Response::Close(Some(Reply::error(violation))),
        };
        let is_last = matches!(response, Response::Close(_));
        if responses.send(response).is_err() || is_last {
            return;
        }
    }
}

/// Starts a request, or returns the error reply for an invalid one. Only `BLPOP` blocks, and so delays the client's
/// later requests, as in Redis.
fn submit(
    words: &[Bytes],
    socket: &TcpStream,
    group: &Group<Store>,
    waiters: &Waiters,
) -> Result<Response, Reply> {
    let call = |command: Command| Response::Pending(group.call_async(command));
    let unsupported = || Reply::error("unknown command or invalid arguments");
    let (name, rest) = words.split_first().ok_or_else(unsupported)?;
    Ok(match (&name.to_ascii_uppercase()[..], rest) {
        (b"GET", [key]) => Response::Pending(group.query_async(key)),
        (b"SET", [key, value, options @ ..]) => {
            call(Command::Set { key: key.clone(), value: value.clone(), ttl: arguments::ttl(options)? })
        }
        (b"INCR", [key]) => call(Command::Incr(key.clone())),
        // redis-py sends this for `incr`. Unlike `IncrBy`, `Incr` also works before version 2 is active.
        (b"INCRBY", [key, amount]) if amount == "1" => call(Command::Incr(key.clone())),
        (b"INCRBY", [key, amount]) => call(Command::IncrBy(key.clone(), arguments::amount(amount)?)),
        (b"LPUSH", [key, _, ..]) => call(Command::Push(key.clone(), rest[1..].to_vec())),
        (b"BLPOP", _) if is_reset(socket) => Response::Close(None),
        (b"BLPOP", [key, seconds]) => {
            let timeout = arguments::timeout(seconds)?;
            waiters.pop(group, key, timeout, socket).map_or(Response::Close(None), Response::Ready)
        }
        (b"BLPOP", [_, _, _, ..]) => return Err(unsupported()),
        (b"PING", []) => Response::Ready(Reply::Status("PONG".into())),
        (b"PING" | b"ECHO", [message]) => Response::Ready(Reply::Bulk(Some(message.clone()))),
        (b"INFO", _) => Response::Ready(Reply::Bulk(Some("loading:0\r\n".into()))),
        (b"HELLO", []) => Response::Hello(None),
        (b"HELLO", [version]) => Response::Hello(Some(arguments::protocol(version)?)),
        (b"HELLO", [version, option, ..]) => {
            arguments::protocol(version)?;
            if matches!(&option.to_ascii_uppercase()[..], b"AUTH" | b"SETNAME") {
                return Err(unsupported());
            }
            let option = String::from_utf8_lossy(option);
            return Err(Reply::error(format!("Syntax error in HELLO option '{option}'")));
        }
        (b"QUIT", _) => Response::Close(Some(Reply::Status("OK".into()))),
        // A web page could otherwise send inline commands in the body of an HTTP request.
        (b"POST" | b"HOST:", _) => Response::Close(None),
        (b"GET" | b"SET" | b"INCR" | b"INCRBY" | b"LPUSH" | b"BLPOP" | b"PING" | b"ECHO", _) => {
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            return Err(Reply::error(format!("wrong number of arguments for '{name}' command")));
        }
        _ => return Err(unsupported()),
    })
}

/// Buffers what the socket does not accept, because a client may send its whole pipeline before it reads.
fn write_replies(socket: &TcpStream, queued: Receiver<Response>) -> io::Result<()> {
    let wait = |mut pending: Pending<Reply>| pending.wait(CLUSTER_TIMEOUT).unwrap_or_else(Reply::error);
    let mut output = VecDeque::new();
    let mut protocol = 2;
    for response in &queued {
        output.extend(match response {
            Response::Pending(pending) => resp::encode(wait(pending), protocol),
            Response::Ready(reply) | Response::Close(Some(reply)) => resp::encode(reply, protocol),
            Response::Hello(version) => {
                protocol = version.unwrap_or(protocol);
                resp::encode_hello(protocol)
            }
            Response::Close(None) => Vec::new(),
        });
        if output.len() >= FLUSH_BYTES {
            send_some(socket, &mut output, Duration::ZERO)?;
        }
        while output.len() > UNSENT_BYTES_MAX {
            if !send_some(socket, &mut output, CLIENT_TIMEOUT)? {
                return Err(ErrorKind::TimedOut.into());
            }
        }
        // Wait only briefly, because a full queue would block the reader, and with it the client.
        while queued.is_empty() && !output.is_empty() {
            send_some(socket, &mut output, Duration::from_millis(5))?;
        }
        if output.is_empty() {
            output.shrink_to(2 * FLUSH_BYTES);
        }
    }
    Ok(())
}

//! Serves one client. One thread submits its requests, and another writes their replies in the same order.

use std::io::{self, BufWriter, Read as _, Write};
use std::net::{Shutdown, TcpStream};
use std::{thread, time::Duration};

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use quorate::{Group, Pending};
use rustix::net::{RecvFlags, recv};

use crate::store::{Command, Reply, Store, number};
use crate::waiters::Waiters;

const REQUEST_BYTES_MAX: u64 = 1 << 20;
const PIPELINE_MAX: usize = 256;
const PEEK: RecvFlags = RecvFlags::PEEK.union(RecvFlags::DONTWAIT);
const TIMEOUT: Duration = Duration::from_secs(10);

enum Response {
    Pending(Pending<Reply>),
    Ready(Reply),
}

/// Returns when the client closes the connection or violates the protocol.
pub fn serve(socket: &TcpStream, group: &Group<Store>, waiters: &Waiters) -> Option<()> {
    socket.set_nodelay(true).ok()?;
    let (responses, queued) = bounded(PIPELINE_MAX);
    thread::scope(move |scope| {
        scope.spawn(move || write_replies(socket, queued).or_else(|_| socket.shutdown(Shutdown::Both)));
        let mut parser = redis::Parser::new();
        let mut next =
            || redis::from_redis_value(parser.parse_value(socket.take(REQUEST_BYTES_MAX)).ok()?).ok();
        while let Some::<Vec<Vec<u8>>>(words) = next() {
            let words: Vec<_> = words.into_iter().map(Bytes::from).collect();
            let invalid = || Response::Ready(Reply::error("unknown command or invalid arguments"));
            responses.send(submit(&words, socket, group, waiters).unwrap_or_else(invalid)).ok()?;
        }
        responses.send(Response::Ready(Reply::error("Protocol error: expected up to 1 MiB of RESP"))).ok()
    })
}

/// Starts a request. Only `BLPOP` blocks, and so delays the client's later requests, as in Redis.
fn submit(words: &[Bytes], socket: &TcpStream, group: &Group<Store>, waiters: &Waiters) -> Option<Response> {
    let (name, arguments) = words.split_first()?;
    let command = match (&name.to_ascii_uppercase()[..], arguments) {
        (b"PING", []) => return Some(Response::Ready(Reply::Status("PONG".into()))),
        (b"GET", [key]) => return Some(Response::Pending(group.query_async(key))),
        (b"SET", [key, value]) => Command::Set { key: key.clone(), value: value.clone(), ttl: None },
        (b"SET", [key, value, unit, count]) => {
            let count = number(count).filter(|count| *count > 0)?;
            let ttl = match &unit.to_ascii_uppercase()[..] {
                b"EX" => Duration::from_secs(count),
                b"PX" => Duration::from_millis(count),
                _ => return None,
            };
            Command::Set { key: key.clone(), value: value.clone(), ttl: Some(ttl) }
        }
        (b"INCR", [key]) => Command::Incr(key.clone()),
        (b"LPUSH", [key, items @ ..]) if !items.is_empty() => Command::Push(key.clone(), items.to_vec()),
        (b"BLPOP", [key, seconds]) => {
            let timeout = Duration::try_from_secs_f64(number(seconds)?).ok()?;
            let timeout = if timeout.is_zero() { Duration::MAX } else { timeout };
            let is_open = || !matches!(recv(socket, &mut [0], PEEK), Ok((0, _)));
            return Some(Response::Ready(waiters.pop(group, key.clone(), timeout, is_open)));
        }
        _ => return None,
    };
    Some(Response::Pending(group.call_async(command)))
}

fn write_replies(socket: &TcpStream, queued: Receiver<Response>) -> io::Result<()> {
    let mut output = BufWriter::new(socket);
    for response in &queued {
        let reply = match response {
            Response::Pending(mut pending) => pending.wait(TIMEOUT).unwrap_or_else(Reply::error),
            Response::Ready(reply) => reply,
        };
        match reply {
            Reply::Status(status) => write!(output, "+{status}\r\n")?,
            Reply::Error(error) => write!(output, "-{}\r\n", error.replace(['\r', '\n'], " "))?,
            Reply::Integer(number) => write!(output, ":{number}\r\n")?,
            Reply::Bulk(Some(value)) => output.write_all(&bulk(&value))?,
            Reply::Bulk(None) => output.write_all(b"$-1\r\n")?,
            Reply::Empty => output.write_all(b"*-1\r\n")?,
            Reply::Popped { key, item, .. } => {
                output.write_all(&[b"*2\r\n".to_vec(), bulk(&key), bulk(&item)].concat())?;
            }
        }
        if queued.is_empty() {
            output.flush()?;
        }
    }
    Ok(())
}

fn bulk(value: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
}

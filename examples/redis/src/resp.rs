//! The Redis protocol: requests as arrays or inline commands, and replies in RESP2 or RESP3.

use std::io::{self, BufRead, ErrorKind, Read as _, Take};

use bytes::Bytes;

use crate::store::{Reply, integer};

const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// Returns the words of the next request. A protocol violation is an error of kind `InvalidData`.
pub fn read_request(input: impl BufRead) -> io::Result<Vec<Bytes>> {
    let mut input = input.take(REQUEST_BYTES_MAX);
    let line = read_line(&mut input)?;
    let Some(count) = line.strip_prefix(b"*") else { return split_inline(&line) };
    let Some(count) = integer(count).filter(|count| *count <= i32::MAX.into()) else {
        return Err(violation("invalid multibulk length"));
    };
    (0..count).map(|_| read_bulk(&mut input)).collect()
}

fn read_bulk(input: &mut Take<impl BufRead>) -> io::Result<Bytes> {
    let line = read_line(input)?;
    let length = line.strip_prefix(b"$").ok_or_else(|| violation("expected a bulk string"))?;
    let Some(Ok(length)) = integer(length).map(u64::try_from) else {
        return Err(violation("invalid bulk length"));
    };
    if length >= input.limit() {
        return Err(violation("request exceeds 1 MiB"));
    }
    let mut word = vec![0; length as usize];
    input.read_exact(&mut word)?;
    if read_line(input)?.is_empty() { Ok(word.into()) } else { Err(violation("wrong string length")) }
}

fn read_line(input: &mut Take<impl BufRead>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    match &line[..] {
        [text @ .., b'\r', b'\n'] | [text @ .., b'\n'] => Ok(text.to_vec()),
        _ if input.limit() == 0 => Err(violation("request exceeds 1 MiB")),
        _ => Err(ErrorKind::UnexpectedEof.into()),
    }
}

fn split_inline(line: &[u8]) -> io::Result<Vec<Bytes>> {
    let has_any = |bytes: &[u8]| line.iter().any(|byte| bytes.contains(byte));
    if !has_any(b"\"'") {
        let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        return Ok(words.map(Bytes::copy_from_slice).collect());
    }
    // Redis quotes like a shell, but has other escapes and no comments.
    if has_any(b"\\#") {
        return Err(violation("quotes together with \\ or #; send the request as an array"));
    }
    let words = shlex::bytes::split(line).ok_or_else(|| violation("unbalanced quotes"))?;
    Ok(words.into_iter().map(Bytes::from).collect())
}

fn violation(problem: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("Protocol error: {problem}"))
}

/// Encodes a reply. `protocol` is 2 or 3, which differ here only in their nulls.
pub fn encode(reply: Reply, protocol: u8) -> Vec<u8> {
    match reply {
        Reply::Status(status) => format!("+{status}\r\n").into(),
        Reply::Error(error) => format!("-{}\r\n", error.replace(['\r', '\n'], " ")).into(),
        Reply::Integer(number) => format!(":{number}\r\n").into(),
        Reply::Bulk(Some(value)) => bulk(value),
        Reply::Popped { key, item, .. } => ["*2\r\n".into(), bulk(key), bulk(item)].concat(),
        Reply::Bulk(None) | Reply::Empty if protocol == 3 => "_\r\n".into(),
        Reply::Bulk(None) => "$-1\r\n".into(),
        Reply::Empty => "*-1\r\n".into(),
    }
}

/// Encodes the reply to `HELLO`: a map, which RESP2 flattens into an array.
pub fn encode_hello(protocol: u8) -> Vec<u8> {
    let header = if protocol == 3 { "%3\r\n" } else { "*6\r\n" };
    let words = ["server", env!("CARGO_PKG_NAME"), "version", env!("CARGO_PKG_VERSION"), "proto"];
    [header.into(), words.map(bulk).concat(), encode(Reply::Integer(protocol.into()), protocol)].concat()
}

fn bulk(value: impl AsRef<[u8]>) -> Vec<u8> {
    [format!("${}\r\n", value.as_ref().len()).as_bytes(), value.as_ref(), b"\r\n"].concat()
}

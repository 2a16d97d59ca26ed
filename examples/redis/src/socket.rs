//! Socket operations that the standard library lacks.

use std::{collections::VecDeque, io, net::TcpStream, os::fd::AsFd, time::Duration};

use bytes::Buf as _;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{SendFlags, send};

/// Waits up to `timeout` until `socket` has input, or a connection to accept.
pub fn is_readable(socket: impl AsFd, timeout: Duration) -> bool {
    has_event(socket, PollFlags::IN, timeout)
}

/// Returns whether the connection is closed in both directions, so that no reply can reach the client.
pub fn is_reset(socket: &TcpStream) -> bool {
    has_event(socket, PollFlags::HUP, Duration::ZERO)
}

/// Returns whether the client has closed at least its sending side, even behind unread requests.
pub fn is_closed(socket: &TcpStream) -> bool {
    #[cfg(target_os = "linux")]
    if has_event(socket, PollFlags::RDHUP, Duration::ZERO) {
        return true;
    }
    is_reset(socket)
}

/// Sends a part of `output`, or else waits up to `timeout` for room. Returns false if there is still none.
pub fn send_some(socket: &TcpStream, output: &mut VecDeque<u8>, timeout: Duration) -> io::Result<bool> {
    match send(socket, output.chunk(), SendFlags::DONTWAIT) {
        Ok(sent) => output.advance(sent),
        Err(Errno::AGAIN) => return Ok(has_event(socket, PollFlags::OUT, timeout)),
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

fn has_event(socket: impl AsFd, event: PollFlags, timeout: Duration) -> bool {
    retry_on_intr(|| poll(&mut [PollFd::new(&socket, event)], timeout.try_into().ok().as_ref())) == Ok(1)
}

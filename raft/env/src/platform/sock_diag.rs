//! Looks up the owner of a TCP socket with Linux's `sock_diag(7)`.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    path::PathBuf,
};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::{
    SockDiagMessage,
    constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED},
    inet::{ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags},
};
use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
    process::geteuid,
};

use crate::{socket_owner::SocketOwner, util::resource_errors::is_exhausted};

/// Makes the kernel match a socket by its addresses alone.
const NO_COOKIE: [u8; 8] = [0xff; 8];

/// A response without extensions takes about 120 bytes.
const RESPONSE_BYTES_MAX: usize = 4096;

/// The default of `kernel.overflowuid`. Sandboxes may hide that setting.
const DEFAULT_OVERFLOW_UID: u32 = 65_534;

/// See [`of_peer`](crate::socket_owner::of_peer).
pub(crate) fn peer_owner(stream: &TcpStream, listener: SocketAddr) -> io::Result<SocketOwner> {
    let error = match find_socket(stream.peer_addr()?, stream.local_addr()?) {
        // A closed socket may no longer have an owner, and then reports root.
        Ok(peer) if peer.state != TCP_ESTABLISHED => return Err(io::ErrorKind::ConnectionAborted.into()),
        Ok(peer) => return owner_of(&peer),
        Err(error) => error,
    };
    if !is_supported(listener)? {
        return Ok(SocketOwner::Unavailable);
    }
    if error.kind() != io::ErrorKind::NotFound {
        return Err(error);
    }
    // A reset also removes the peer's socket, and makes this call fail.
    stream.peer_addr()?;
    Ok(SocketOwner::NotFound)
}

fn owner_of(socket: &InetResponseHeader) -> io::Result<SocketOwner> {
    if socket.uid != 0 && socket.uid != geteuid().as_raw() {
        return Ok(SocketOwner::OtherUser(socket.uid));
    }
    if socket.uid == overflow_uid() && has_unmapped_users()? && !is_open_in_this_process(socket.inode)? {
        return Ok(SocketOwner::Unmapped(socket.uid));
    }
    Ok(SocketOwner::Trusted)
}

/// Returns the ID under which unmapped users appear in a user namespace. See `user_namespaces(7)`.
fn overflow_uid() -> u32 {
    let setting = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    setting.trim().parse().unwrap_or(DEFAULT_OVERFLOW_UID)
}

fn has_unmapped_users() -> io::Result<bool> {
    let map = match fs::read_to_string("/proc/self/uid_map") {
        // A kernel without user namespaces has no such file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        map => map?,
    };
    // The third column of each line is the length of a range. The greatest ID is never mapped.
    let lengths = map.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    Ok(lengths.sum::<u64>() < u32::MAX.into())
}

fn is_open_in_this_process(socket_inode: u32) -> io::Result<bool> {
    let socket = PathBuf::from(format!("socket:[{socket_inode}]"));
    let mut descriptors = fs::read_dir("/proc/self/fd")?.flatten();
    Ok(descriptors.any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|target| target == socket)))
}

/// Returns whether the lookup works at all. A kernel without it returns the same error as for a missing socket, so this
/// looks up a socket that is known to exist, and that no caller can remove.
fn is_supported(listener: SocketAddr) -> io::Result<bool> {
    let nobody: IpAddr = match listener.ip().to_canonical() {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    match find_socket(listener, SocketAddr::new(nobody, 0)) {
        Ok(_) => Ok(true),
        // Callers can cause resource exhaustion, so it must not disable the check.
        Err(error) if is_exhausted(&error) || Errno::from_io_error(&error) == Some(Errno::NOBUFS) => {
            Err(error)
        }
        Err(_) => Ok(false),
    }
}

/// Returns the socket that is bound to `local` and connected to `remote`, or else the one that listens on `local`.
fn find_socket(local: SocketAddr, remote: SocketAddr) -> io::Result<InetResponseHeader> {
    // The kernel treats a connection between IPv4-mapped addresses as IPv4.
    let source_address = local.ip().to_canonical();
    let request = InetRequest {
        family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address,
            source_port: local.port(),
            destination_address: remote.ip().to_canonical(),
            destination_port: remote.port(),
            interface_id: 0,
            cookie: NO_COOKIE,
        },
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
    match call(SockDiagMessage::InetRequest(request))? {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) => Ok(response.header),
        NetlinkPayload::Error(error) => Err(error.to_io()),
        _ => Err(io::Error::other("unexpected sock_diag response")),
    }
}

/// Sends a request to the kernel, and returns its response.
fn call(request: SockDiagMessage) -> io::Result<NetlinkPayload<SockDiagMessage>> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, request.into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);

    let protocol = Some(netlink::SOCK_DIAG);
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?;
    rustix::net::send(&socket, &bytes, SendFlags::empty())?;
    // The kernel queues the response before `send` returns.
    let mut response = [0; RESPONSE_BYTES_MAX];
    let (length, _) = rustix::net::recv(&socket, &mut response, RecvFlags::DONTWAIT)?;
    let response = NetlinkMessage::deserialize(&response[..length]).map_err(io::Error::other)?;
    Ok(response.payload)
}

#[cfg(test)]
mod tests {
    use std::{io::Read as _, net::TcpListener, time::Duration};

    use super::*;

    /// Calls `test` with a caller's socket, the accepted socket and the listener's address, for each address family.
    fn for_each_connection(test: impl Fn(TcpStream, &TcpStream, SocketAddr)) {
        for ip in ["127.0.0.1", "[::1]", "[::ffff:127.0.0.1]"] {
            let Ok(listener) = TcpListener::bind(format!("{ip}:0")) else { continue };
            let address = listener.local_addr().unwrap();
            let caller = TcpStream::connect(address).unwrap();
            test(caller, &listener.accept().unwrap().0, address);
        }
    }

    #[test]
    fn own_user_is_trusted() {
        for_each_connection(|_caller, accepted, listener| {
            assert_eq!(peer_owner(accepted, listener).unwrap(), SocketOwner::Trusted);
            assert!(is_supported(listener).unwrap());
        });
    }

    #[test]
    fn closed_or_reset_caller_is_an_error() {
        for linger in [None, Some(Duration::ZERO)] {
            for_each_connection(|caller, mut accepted, listener| {
                rustix::net::sockopt::set_socket_linger(&caller, linger).unwrap();
                drop(caller);
                let _end = accepted.read(&mut [0]);
                peer_owner(accepted, listener).unwrap_err();
            });
        }
    }
}

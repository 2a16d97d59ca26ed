//! Looks up the owner of a TCP socket with Linux's `sock_diag(7)`, or else in `proc_net(5)`.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, IoSlice},
    mem::MaybeUninit,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    os::unix::net::UnixDatagram,
    path::PathBuf,
};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::{
    SockDiagMessage,
    constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED},
    inet::{ExtensionFlags, InetRequest, SocketId, StateFlags},
};
use rustix::{
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags,
        SocketType, UCred, netlink,
    },
    process::{Uid, getegid, geteuid, getpid},
};

use crate::{socket_owner::SocketOwner, util::resource_errors::is_exhausted};

/// Makes the kernel match a socket by its addresses alone.
const NO_COOKIE: [u8; 8] = [0xff; 8];

/// A response without extensions takes about 120 bytes.
const RESPONSE_BYTES_MAX: usize = 4096;

/// The default of `kernel.overflowuid`. Sandboxes may hide that setting.
const DEFAULT_OVERFLOW_UID: u32 = 65_534;

/// The kernel resumes each page of a socket table at a position in a hash bucket, so it skips a row if an earlier
/// socket in that bucket has closed meanwhile. That is too rare to happen to the same row several times.
const TABLE_SCANS_MAX: usize = 3;

/// What the kernel reports about a socket.
struct SocketInfo {
    state: u8,
    uid: u32,
    inode: u64,
}

/// The result of searching for the other end of a connection.
enum Lookup {
    Found(SocketInfo),
    NotFound,
    Unavailable,
}

/// See [`of_peer`](crate::socket_owner::of_peer).
pub(crate) fn peer_owner(stream: &TcpStream, listener: SocketAddr) -> io::Result<SocketOwner> {
    let mut lookup = look_up_with_netlink(stream, listener)?;
    if matches!(lookup, Lookup::Unavailable) {
        lookup = look_up_in_proc(stream)?;
    }
    owner_of(stream, lookup)
}

fn owner_of(stream: &TcpStream, lookup: Lookup) -> io::Result<SocketOwner> {
    // A reset removes the peer's socket, so that another can take its address. It also makes this call fail.
    stream.peer_addr()?;
    let socket = match lookup {
        Lookup::Found(socket) => socket,
        Lookup::NotFound => return Ok(SocketOwner::NotFound),
        Lookup::Unavailable => return Ok(SocketOwner::Unavailable),
    };
    // A closed socket may no longer have an owner, and then reports root.
    if socket.state != TCP_ESTABLISHED {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    if socket.uid != 0 && socket.uid != geteuid().as_raw() {
        return Ok(SocketOwner::OtherUser(socket.uid));
    }
    if socket.uid == overflow_uid() && has_unmapped_users()? && !is_open_in_this_process(socket.inode)? {
        return Ok(SocketOwner::Unmapped(socket.uid));
    }
    Ok(SocketOwner::Trusted)
}

/// Returns `None` if the system lacks or forbids what was called. Callers can cause resource exhaustion, so that
/// remains an error and does not disable a check.
fn if_available<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_exhausted(&error) || Errno::from_io_error(&error) == Some(Errno::NOBUFS) => {
            Err(error)
        }
        Err(_) => Ok(None),
    }
}

/// Returns the ID under which unmapped users appear in a user namespace. See `user_namespaces(7)`.
fn overflow_uid() -> u32 {
    let setting = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    setting.trim().parse().unwrap_or(DEFAULT_OVERFLOW_UID)
}

fn has_unmapped_users() -> io::Result<bool> {
    let Some(map) = if_available(fs::read_to_string("/proc/self/uid_map"))? else {
        return Ok(!is_last_uid_mapped()?);
    };
    // The third column of each line is the length of a range. The greatest ID is never mapped.
    let lengths = map.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    Ok(lengths.sum::<u64>() < u32::MAX.into())
}

/// Returns whether the last valid user ID is known to be mapped. It is outside user namespaces, whereas a namespace
/// maps ranges of much lower IDs, or all of them.
///
/// Claiming an ID in `SCM_CREDENTIALS` fails with `EINVAL` if it is unmapped, and otherwise at most with `EPERM`.
/// `fchown` would tell the same, but the usual seccomp filters against privileged calls kill a process that calls it.
fn is_last_uid_mapped() -> io::Result<bool> {
    // A sandbox that forbids these calls may also return `EPERM`.
    if if_available(send_credentials(geteuid()))?.is_none() {
        return Ok(false);
    }
    match send_credentials(Uid::from_raw(u32::MAX - 1)) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => Ok(true),
        sent => Ok(if_available(sent)?.is_some()),
    }
}

/// Sends credentials with `uid` to a private socket, which discards them.
fn send_credentials(uid: Uid) -> io::Result<()> {
    let (sender, _receiver) = UnixDatagram::pair()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmCredentials(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fits =
        control.push(SendAncillaryMessage::ScmCredentials(UCred { pid: getpid(), uid, gid: getegid() }));
    assert!(fits, "the buffer has space for the credentials");
    rustix::net::sendmsg(&sender, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Returns `false` without `/proc`.
fn is_open_in_this_process(socket_inode: u64) -> io::Result<bool> {
    let socket = PathBuf::from(format!("socket:[{socket_inode}]"));
    let Some(descriptors) = if_available(fs::read_dir("/proc/self/fd"))? else { return Ok(false) };
    let mut targets = descriptors.flatten().flat_map(|descriptor| fs::read_link(descriptor.path()));
    Ok(targets.any(|target| target == socket))
}

fn look_up_with_netlink(stream: &TcpStream, listener: SocketAddr) -> io::Result<Lookup> {
    match find_socket(stream.peer_addr()?, stream.local_addr()?) {
        Ok(peer) => Ok(Lookup::Found(peer)),
        Err(_) if !is_supported(listener)? => Ok(Lookup::Unavailable),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Lookup::NotFound),
        Err(error) => Err(error),
    }
}

/// Returns whether `sock_diag` works at all. A kernel without it returns the same error as for a missing socket, so
/// this looks up a socket that is known to exist, and that no caller can remove.
fn is_supported(listener: SocketAddr) -> io::Result<bool> {
    let nobody: IpAddr = match listener.ip().to_canonical() {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    Ok(if_available(find_socket(listener, SocketAddr::new(nobody, 0)))?.is_some())
}

/// Returns the socket that is bound to `local` and connected to `remote`, or else the one that listens on `local`.
fn find_socket(local: SocketAddr, remote: SocketAddr) -> io::Result<SocketInfo> {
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
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) => {
            let header = response.header;
            Ok(SocketInfo { state: header.state, uid: header.uid, inode: header.inode.into() })
        }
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

/// Searches the socket tables in `/proc`. Unlike `sock_diag`, this takes time proportional to the number of sockets.
fn look_up_in_proc(stream: &TcpStream) -> io::Result<Lookup> {
    let mut has_rows = false;
    for _ in 0..TABLE_SCANS_MAX {
        for (table, addresses) in possible_rows(stream.peer_addr()?, stream.local_addr()?) {
            // systemd's `ProcSubset=pid` hides `/proc/net`, but not this path.
            let path = format!("/proc/thread-self/net/{table}");
            let Some(file) = if_available(fs::File::open(path))? else { continue };
            // The first line has the column names.
            for line in BufReader::new(file).lines().skip(1) {
                let line = line?;
                has_rows = true;
                if let Some((_, row)) = line.split_once(':')
                    && let Some(columns) = row.trim_start().strip_prefix(&addresses)
                {
                    let socket = parse_columns(columns);
                    return socket
                        .map(Lookup::Found)
                        .ok_or_else(|| io::Error::other("unexpected socket table row"));
                }
            }
        }
        // A real table has at least the listener, and never skips its first row. Emulated ones may be empty.
        if !has_rows {
            return Ok(Lookup::Unavailable);
        }
    }
    Ok(Lookup::NotFound)
}

/// Returns each table that may list the socket from `local` to `remote`, with the address columns of its row.
fn possible_rows(local: SocketAddr, remote: SocketAddr) -> Vec<(&'static str, String)> {
    let columns = |local_ip: &[u8], remote_ip: &[u8]| {
        format!("{} {} ", format_address(local_ip, local.port()), format_address(remote_ip, remote.port()))
    };
    let mut rows = Vec::new();
    if let (IpAddr::V4(local), IpAddr::V4(remote)) = (local.ip().to_canonical(), remote.ip().to_canonical()) {
        rows.push(("tcp", columns(&local.octets(), &remote.octets())));
    }
    // An IPv6 socket can also connect over IPv4.
    let as_ipv6 = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    rows.push(("tcp6", columns(&as_ipv6(local), &as_ipv6(remote))));
    rows
}

/// Formats an address like the kernel, which prints each four octets as an integer in native byte order.
fn format_address(octets: &[u8], port: u16) -> String {
    let (words, _) = octets.as_chunks();
    let words: Vec<_> = words.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{port:04X}", words.concat())
}

/// Parses the columns that follow the addresses.
fn parse_columns(columns: &str) -> Option<SocketInfo> {
    let columns: Vec<_> = columns.split_whitespace().collect();
    let [state, _queues, _timer, _retransmits, uid, _probes, inode, ..] = columns[..] else { return None };
    Some(SocketInfo {
        state: u8::from_str_radix(state, 16).ok()?,
        uid: uid.parse().ok()?,
        inode: inode.parse().ok()?,
    })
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

    fn owner_in_proc(stream: &TcpStream) -> io::Result<SocketOwner> {
        owner_of(stream, look_up_in_proc(stream)?)
    }

    #[test]
    fn own_user_is_trusted() {
        for_each_connection(|_caller, accepted, listener| {
            assert_eq!(peer_owner(accepted, listener).unwrap(), SocketOwner::Trusted);
            assert_eq!(owner_in_proc(accepted).unwrap(), SocketOwner::Trusted);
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
                owner_in_proc(accepted).unwrap_err();
            });
        }
    }
}

//! Everything in the library that differs between operating systems. `unix` and `windows` export the same items.

#[cfg(all(target_os = "linux", feature = "socket-owner"))]
pub(crate) mod socket_owner;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

#[cfg(not(any(unix, windows)))]
compile_error!("this crate requires Unix or Windows; only quorate-consensus supports other platforms");

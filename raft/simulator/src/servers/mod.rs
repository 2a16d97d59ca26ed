//! Runs the real [`Server`](quorate::Server) on simulated machines, through its public API.
//!
//! | file | |
//! |---|---|
//! | `hosts` | starts and stops server processes, and checks their identities |
//! | `injector`, `network` | long-lasting faults, connection resets, and servers of other clusters |
//! | `program` | the main function of a server process, and the [`Application`](program::Application) that it runs |
//! | `leadership` | the thread that waits for leadership |
//! | `observer`, `logger` | pass a server's Raft calls to the [checker](crate::checker), and its log to the trace |
//! | `api`, `handle` | the library's servers and handles, without the type of their state machine |
//! | `config` | the settings that the seed picks |

pub mod api;
pub mod config;
pub mod handle;
pub mod hosts;
pub mod injector;
mod leadership;
pub mod logger;
pub mod network;
pub mod observer;
pub mod program;

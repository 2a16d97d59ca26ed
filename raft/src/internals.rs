//! Internal parts of a node that the simulator drives itself. This is not part of the public API, and may change in
//! every version.

mod raw_client;

pub use self::raw_client::{Load, RawClient, Verdict};
pub use crate::{
    overrides::Overrides,
    runtime::simulated::{
        Applier, ApplyJob, ApplyReport, ApplyReports, Completion, Control, Driver, Effects, GuardChange,
        GuardReader, LoopWaker, MainLoop, PeerEvent, Questions, ReplySender, Request, Senders, SnapshotMade,
        SnapshotTask, WriteJob, WriteReport, Writer, channels, panic_message,
    },
    storage::{
        contents::{GroupContents, LogContents, StoredEntry},
        inspect::inspect_in,
    },
};
pub use quorate_consensus::debug_as_display;

/// Failure detection between servers, which lets idle groups quiesce.
pub mod quiesce {
    pub use crate::{
        runtime::simulated::{FailureDetector, QuiesceSignal, QuiesceSignals, SilenceAction},
        transport::heartbeat::{QuiesceNotice, ServerHeartbeat},
    };
}

/// Creates a handle for the node to which `senders` lead. `S` must be the type of its state machine.
pub fn handle<S: crate::StateMachine>(senders: &Senders) -> crate::Handle<S> {
    crate::Handle::of(senders)
}

/// The library's access to the operating system, which the simulator replaces.
pub mod env {
    pub use crate::env::{
        Descriptor, Env, Instant, Local, Network, channel, file_system, fs, install, net, random_u64, sync,
        thread, unix_millis,
    };
}

/// The frames in which [`TcpTransport`](crate::TcpTransport) sends messages.
pub mod frame {
    pub use crate::transport::tcp::frame::{Frame, FrameError, FrameReader, Kind, put};
}

//! Makes the `Debug` output of errors the same as their text: see the module of this name in the core.

use quorate_consensus::debug_as_display;

debug_as_display! {
    crate::backup::BackupError,
    crate::recovery::RecoveryError,
    crate::server::GroupError,
    crate::server::JoinError,
    crate::server::OperationError,
    crate::server::ProgramTooOld,
    crate::server::ServerError,
    crate::server::SuccessorError,
    crate::sessions::FormatError,
    crate::sessions::SessionError,
    crate::sessions::SessionRefusal,
    crate::typed::CallError,
    crate::typed::EncodingError,
}

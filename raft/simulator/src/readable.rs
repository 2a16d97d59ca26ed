//! Makes the `Debug` output of errors readable, see the module of the same name in the core.

quorate::internals::debug_as_display! {
    crate::Failure,
    crate::conformance::Broken,
    crate::os::Failure,
    crate::plan::PlanError,
    crate::plan::UnknownProfile,
}

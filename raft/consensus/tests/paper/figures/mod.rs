//! The figures of the Raft paper.

pub(crate) mod figure_2_requests;
pub(crate) mod figure_2_rules;
pub(crate) mod figure_2_state;
pub(crate) mod figure_3;
pub(crate) mod figure_4;
pub(crate) mod figures_7_and_8;

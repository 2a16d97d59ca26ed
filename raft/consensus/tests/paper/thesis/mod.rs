//! The chapters of Ongaro's thesis.

pub(crate) mod thesis_3_raft;
pub(crate) mod thesis_4_1_one_at_a_time;
pub(crate) mod thesis_4_2_to_4_4_membership;
pub(crate) mod thesis_6_clients;
pub(crate) mod thesis_9_and_10;

//! Expands seed names that resolve to several servers, such as a Kubernetes headless service.
//!
//! Connecting to a name only reaches the first IP address that accepts. That server may be the caller itself,
//! or may not be a member yet, so each IP address must also be tried as a separate seed.

use std::{net::SocketAddr, time::Duration};

use crate::{
    env::{net::resolve, thread},
    task::{join_all, timeout},
    util::oneshot,
};

/// DNS lookup timeout, after which the name is used unexpanded.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns one address for each server behind `seed`. Blocks during the DNS lookup.
///
/// A name with at most one IPv4 and one IPv6 address is a single server, and is returned unchanged. So is a
/// name that does not resolve, because connecting to it reports the error.
pub(crate) fn expand_seed(seed: &str) -> Vec<String> {
    let resolved = resolve(seed).unwrap_or_default();
    let ipv4_count = resolved.iter().filter(|address| address.is_ipv4()).count();
    let ipv6_count = resolved.len() - ipv4_count;
    if ipv4_count <= 1 && ipv6_count <= 1 {
        return vec![seed.to_owned()];
    }
    resolved.iter().map(SocketAddr::to_string).collect()
}

/// [Expands](expand_seed) all seeds without blocking.
pub(crate) async fn expand_seeds(seeds: impl IntoIterator<Item = &String>) -> Vec<String> {
    join_all(seeds.into_iter().map(|seed| expand_in_background(seed))).await.concat()
}

async fn expand_in_background(seed: &str) -> Vec<String> {
    let unchanged = vec![seed.to_owned()];
    if seed.parse::<SocketAddr>().is_ok() {
        return unchanged;
    }
    let (sender, expanded) = oneshot::channel();
    let name = seed.to_owned();
    // If the thread cannot be started, the sender is dropped, which ends the wait.
    let _detached = thread::spawn("quorate-dns", move || sender.send(expand_seed(&name)));
    timeout(RESOLVE_TIMEOUT, expanded).await.flatten().unwrap_or(unchanged)
}

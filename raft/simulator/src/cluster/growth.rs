//! Checks that no group prevents the shared log from shrinking, even if the group has failed or is corrupt.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use crate::{
    context::{Context, names},
    corruption::copies::read_log,
    servers::{api::DIRECTORY, hosts::Hosts},
};

/// The maximum ratio of the log's size to the total size of its live entries. The log itself aims for less
/// than half this ratio.
const BYTES_PER_NEEDED_BYTE: u64 = 8;

/// Tracks log sizes.
pub(crate) struct Growth {
    context: Context,
    due: Duration,
    /// For each host whose log is too large: its oldest segment, and its segment count when it was first
    /// found to be too large.
    too_large: BTreeMap<usize, (PathBuf, usize)>,
}

impl Growth {
    pub(crate) fn new(context: &Context) -> Self {
        Self { context: context.clone(), due: Duration::ZERO, too_large: BTreeMap::new() }
    }

    /// Checks that an oversized log frees its oldest segment before its segment count doubles.
    pub(crate) fn tick(&mut self, hosts: &Hosts) {
        if self.context.now() < self.due {
            return;
        }
        self.due = self.context.now() + Duration::from_secs(1);
        for (at, host) in hosts.iter().enumerate() {
            let disk = host.machine.disk();
            let prefix = format!("{DIRECTORY}/log/segment-");
            let mut segments = disk.files();
            segments.retain(|path| path.to_string_lossy().starts_with(&prefix));
            let before = self.too_large.remove(&at).filter(|(oldest, _)| segments.first() == Some(oldest));
            if segments.len() <= 5 {
                continue;
            }
            let Ok(log) = read_log(&disk) else { continue };
            let places =
                log.groups.values().flat_map(|group| &group.entries).filter_map(|entry| entry.place.as_ref());
            let needed: u64 = places.map(|(_, bytes)| bytes.end - bytes.start).sum();
            // The oldest segment may be retained for a lagging follower, although a snapshot covers its
            // entries.
            let is_kept = log.groups.values().any(|group| {
                group.report.snapshot.is_some_and(|last| group.report.first <= last.index)
                    && group.entries.first().is_some_and(|entry| {
                        entry.place.as_ref().is_some_and(|(path, _)| *path == segments[0])
                    })
            });
            let log_bytes = segments.len() as u64 * self.context.plan.nodes.segment_bytes;
            if is_kept || log_bytes < needed * BYTES_PER_NEEDED_BYTE {
                continue;
            }
            let (oldest, count) = before.unwrap_or((segments[0].clone(), segments.len()));
            if segments.len() >= 2 * count {
                let message = format!(
                    "{} has {} segments for {needed} bytes of entries",
                    names::server(at),
                    segments.len()
                );
                self.context.violate(0, "bounded log size", message);
            }
            self.too_large.insert(at, (oldest, count));
        }
    }
}

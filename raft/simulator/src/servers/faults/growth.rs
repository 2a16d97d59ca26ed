//! Checks that no group keeps the shared log from shrinking, not even one that has failed or is damaged.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use super::damage::copies::read_log;
use crate::servers::{ServerCluster, api::DIRECTORY};

/// A log may have this many times the size of its entries. It tries to stay below half of that.
const BYTES_PER_NEEDED_BYTE: u64 = 8;

/// What is known about the sizes of the logs.
#[derive(Default)]
pub(in crate::servers) struct Growth {
    due: Duration,
    /// For each host whose log is too large: its oldest segment, and the number of segments when that was noticed.
    too_large: BTreeMap<usize, (PathBuf, usize)>,
}

impl ServerCluster {
    /// A log that is too large must free its oldest segment before it has twice as many.
    pub(in crate::servers) fn check_growth(&mut self) {
        if self.now() < self.growth.due {
            return;
        }
        self.growth.due = self.now() + Duration::from_secs(1);
        for (at, host) in self.hosts.iter().enumerate() {
            let (disk, prefix) = (host.machine.disk(), format!("{DIRECTORY}/log/segment-"));
            let mut segments = disk.files();
            segments.retain(|path| path.to_string_lossy().starts_with(&prefix));
            let before =
                self.growth.too_large.remove(&at).filter(|(oldest, _)| segments.first() == Some(oldest));
            let Some(log) = (segments.len() > 5).then(|| read_log(&disk).ok()).flatten() else { continue };
            let places =
                log.groups.values().flat_map(|group| &group.entries).filter_map(|entry| entry.place.as_ref());
            let needed: u64 = places.map(|(_, bytes)| bytes.end - bytes.start).sum();
            // Entries before a snapshot may stay where they are for a follower that catches up.
            let is_kept = log.groups.values().any(|group| {
                group.base.index < group.snapshot.index
                    && group.entries.first().is_some_and(|entry| {
                        entry.place.as_ref().is_some_and(|(path, _)| *path == segments[0])
                    })
            });
            if is_kept
                || segments.len() as u64 * self.context.plan.nodes.segment_bytes
                    < needed * BYTES_PER_NEEDED_BYTE
            {
                continue;
            }
            let (oldest, count) = before.unwrap_or((segments[0].clone(), segments.len()));
            if segments.len() >= 2 * count {
                let message =
                    format!("m{} has {} segments for {needed} bytes of entries", at + 1, segments.len());
                self.violate(0, "the log shrinks", message);
            }
            self.growth.too_large.insert(at, (oldest, count));
        }
    }
}

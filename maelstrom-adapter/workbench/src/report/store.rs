//! A run's result files, stored in `store/<time>-<seed>/`. `store/latest` points to the most recent run.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::{
    cluster::node_names::Names,
    error::Error,
    history::{Operation, Outcome, UnknownReason},
    network::{journal::MessageCounts, wire::Body},
    platform,
    run::Finished,
    workload::adapter::WorkloadAdapter,
};

/// A run's output directory.
pub(crate) struct Store {
    directory: PathBuf,
}

impl Store {
    /// Creates the directory for a new run and points `latest` to it.
    pub(crate) fn create(parent: &Path, seed: u64) -> Result<Self, Error> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            |source| Error::Store { path, source }
        };
        fs::create_dir_all(parent).map_err(failed(parent))?;
        let first = format!("{}-{seed}", timestamp(SystemTime::now()));
        // Several runs may start at the same time, even with the same seed.
        let mut name = first.clone();
        let mut number = 1;
        while let Err(source) = fs::create_dir(parent.join(&name)) {
            if source.kind() != io::ErrorKind::AlreadyExists {
                return Err(Error::Store { path: parent.join(&name), source });
            }
            number += 1;
            name = format!("{first}-{number}");
        }
        let store = Self { directory: parent.join(&name) };
        fs::create_dir(store.logs()).map_err(failed(&store.logs()))?;
        platform::link_latest(parent, &name).map_err(failed(&parent.join("latest")))?;
        Ok(store)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the directory for the nodes' stderr logs.
    pub(crate) fn logs(&self) -> PathBuf {
        self.directory.join("node-logs")
    }

    /// Returns the parent of the nodes' data directories.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.join("node-data")
    }

    /// Removes the nodes' data directories, if any. They take up the most space and are not needed after a
    /// valid run.
    pub(crate) fn remove_data(&self) -> Result<(), Error> {
        let path = self.data();
        match fs::remove_dir_all(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(Error::Store { path, source }),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Creates the file `name` and calls `write` to fill it.
    pub(crate) fn save(
        &self,
        name: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Error> {
        let path = self.directory.join(name);
        let saved = File::create(&path).and_then(|file| {
            let mut writer = BufWriter::new(file);
            write(&mut writer)?;
            writer.flush()
        });
        saved.map_err(|source| Error::Store { path, source })
    }
}

/// Writes all invocations, completions and faults in chronological order, one JSON object per line.
pub(crate) fn write_history(
    finished: &Finished,
    adapter: &dyn WorkloadAdapter,
    names: &Names,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (place, operation) in adapter.outlines().iter().enumerate() {
        events.extend([(operation.call, false, place), (operation.end, true, place)]);
    }
    events.sort_unstable();
    let mut faults: Vec<(u64, Value)> = Vec::new();
    let mut note = |time: u64, f: &str, value: &str| {
        faults.push((
            time,
            json!({"time": time, "process": "nemesis", "type": "info", "f": f, "value": value}),
        ));
    };
    for fault in &finished.faults {
        note(fault.start, "start", &fault.description);
        note(fault.end, "stop", &fault.description);
    }
    for restart in &finished.restarts {
        let node = names.of(restart.node);
        note(restart.start, "restart", node);
        if let Some(up) = restart.up {
            note(up, "up", node);
        }
    }
    faults.sort_by_key(|(time, _)| *time);
    let mut faults = faults.into_iter().peekable();
    for (time, is_end, place) in events {
        while let Some((_, line)) = faults.next_if(|(at, _)| *at <= time) {
            writeln!(out, "{line}")?;
        }
        writeln!(out, "{}", event(adapter.operation(place), is_end))?;
    }
    faults.try_for_each(|(_, line)| writeln!(out, "{line}"))
}

/// Returns an operation's invocation or completion event. Both contain the request's fields; a completion
/// also contains the reply's.
fn event(operation: Operation<Body, Body>, is_end: bool) -> Value {
    let time = if is_end { operation.end } else { operation.call };
    let mut fields = operation.request;
    let f = fields.remove("type").unwrap_or_default();
    let kind = match operation.outcome {
        _ if !is_end => "invoke",
        Outcome::Ok(answer) => {
            fields.extend(answer);
            "ok"
        }
        Outcome::Failed(code) => {
            fields.insert("error".to_owned(), code.into());
            "fail"
        }
        Outcome::Unknown(doubt) => {
            let reason = match doubt {
                UnknownReason::Error(code) => code.into(),
                UnknownReason::TimedOut => "timeout".into(),
                UnknownReason::NodeKilled => "killed".into(),
            };
            fields.insert("error".to_owned(), reason);
            "info"
        }
    };
    let process = format!("c{}", operation.client);
    let own = [("time", time.into()), ("process", process.into()), ("type", kind.into()), ("f", f)];
    fields.extend(own.map(|(name, value)| (name.to_owned(), value)));
    Value::Object(fields)
}

/// Writes the message counts by type.
pub(crate) fn write_messages(messages: &MessageCounts, out: &mut dyn Write) -> io::Result<()> {
    let counts = json!({"between_nodes": messages.between_nodes, "with_clients": messages.with_clients});
    writeln!(out, "{counts:#}")
}

/// Formats a time in UTC as `20250131T235959`, which sorts chronologically.
fn timestamp(now: SystemTime) -> String {
    humantime::format_rfc3339_seconds(now.max(UNIX_EPOCH)).to_string().replace(['-', ':', 'Z'], "")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::SeedableRng as _;
    use rand_pcg::Pcg64Mcg;

    use super::*;
    use crate::options::FaultKind;
    use crate::run::fault_log::{FaultRecord, RestartRecord};
    use crate::workload::adapter::{Call, Ending, Typed};
    use crate::workload::g_set::GSet;

    #[test]
    fn stores_can_be_created_concurrently() {
        let parent = std::env::temp_dir().join(format!("workbench-store-{}", std::process::id()));
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let parent = &parent;
                scope.spawn(move || {
                    (0..50).for_each(|run| drop(Store::create(parent, (thread + run) % 5).unwrap()));
                });
            }
        });
        #[cfg(unix)]
        assert!(parent.join("latest/node-logs").is_dir());
        fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn timestamp_is_compact_utc() {
        let text = |seconds| timestamp(UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(text(0), "19700101T000000");
        assert_eq!(text(951_782_400), "20000229T000000");
        assert_eq!(text(1_735_689_599), "20241231T235959");
    }

    #[test]
    fn history_is_chronological_json() {
        let mut adapter = Typed::new(GSet::new(Pcg64Mcg::seed_from_u64(1)), 2);
        let add = loop {
            let asked = adapter.ask(0);
            if asked["type"] == "add" {
                break asked;
            }
        };
        adapter.final_request(1);
        let call = |row, sent| Call { client: 3, row, node: 0, sent };
        let reply = r#"{"type":"read_ok","in_reply_to":1,"value":[5,6]}"#;
        adapter.end(&call(1, 20), 30, Ending::Reply(reply)).unwrap();
        adapter.end(&call(0, 10), 40, Ending::TimedOut).unwrap();
        let finished = Finished {
            faults: vec![FaultRecord {
                kind: FaultKind::Pause,
                description: "pause: n1".to_owned(),
                start: 25,
                end: 99,
            }],
            restarts: vec![RestartRecord { node: 1, start: 99, up: None }],
            ..Finished::default()
        };
        let mut text = Vec::new();
        write_history(&finished, &adapter, &Names::numbered(2), &mut text).unwrap();
        let lines = String::from_utf8(text).unwrap();
        let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let client = |time: u64, kind: &str| json!({"time": time, "process": "c3", "type": kind});
        let with = |mut event: Value, fields: Value| {
            fields.as_object().unwrap().iter().for_each(|(name, value)| event[name] = value.clone());
            event
        };
        let element = &add["element"];
        assert_eq!(lines[0], with(client(10, "invoke"), json!({"f": "add", "element": element})));
        assert_eq!(lines[1], with(client(20, "invoke"), json!({"f": "read"})));
        assert_eq!((&lines[2]["f"], &lines[2]["value"]), (&json!("start"), &json!("pause: n1")));
        assert_eq!(lines[3], with(client(30, "ok"), json!({"f": "read", "value": [5, 6]})));
        let unknown = json!({"f": "add", "element": element, "error": "timeout"});
        assert_eq!(lines[4], with(client(40, "info"), unknown));
        assert_eq!((&lines[6]["f"], &lines[6]["value"]), (&json!("restart"), &json!("n1")));
    }
}

//! Golden tests, which compare scripted exchanges between nodes with recorded output. [`commands`] lists the
//! commands.
//!
//! A script is a file `<topic>/<mechanism>_<condition>.txt`, and begins with one sentence that says what it
//! shows. `election/candidate_behind.txt` is a short example. The format is
//! [goldenscript](https://docs.rs/goldenscript): blocks of commands, followed by `---` and their output. A
//! command in parentheses prints nothing, and one after `!` must fail.
//!
//! Each output line starts with a node and its term: `n2@2`. Entries are written `index@term`. `→` marks a
//! sent message, `↛` a lost one, and `->` a node's reaction.
//!
//! ```sh
//! cargo test -p quorate-consensus --test scripts                    # run all scripts
//! cargo test -p quorate-consensus --test scripts election/forget    # filter by name
//! QUORATE_REWRITE=1 cargo test -p quorate-consensus --test scripts  # regenerate the expected output
//! ```
//!
//! Regenerate scripts only after intentional changes, and check each changed line against the Raft protocol.
//! A script records whatever the code does, even if it is wrong.
//!
//! # Equivalents of etcd's scenarios
//!
//! | etcd | Quorate |
//! |---|---|
//! | `async_storage_writes` | `pipelining/` |
//! | `async_storage_writes_append_aba_race` | `pipelining/aba_of_overwritten_entries` |
//! | `async_storage_writes_apply_nonlocally_committed` | `commit/without_leaders_disk`: entries are applied only once they are also durable locally |
//! | `campaign`, `single_node`, `vote` | `election/majority_elects`, `single_voter`, `behind_candidate_never_wins` |
//! | `campaign_learner_must_vote` | `votes/learner_votes_when_asked` |
//! | `checkquorum`, `prevote`, `prevote_checkquorum` | `check_quorum/`, `pre_vote/` |
//! | `forget_leader…`, `campaign_now_lease` | `election/forget_leader…` |
//! | `commit_index_regression` | `replication/lost_disk_…`: returns an error instead of panicking |
//! | `confchange_disable_validation` | `pending_change/rejected_…`: validation cannot be turned off |
//! | `confchange_v1_add_single`, `confchange_v2_add_…` | `membership/add_one`, `joint_consensus/add_…` |
//! | `confchange_v1_remove_leader…` | `removal/remove_leader`: a leader that is removed always steps down |
//! | `confchange_v2_replace_leader…` | `removal/replace_leader`, `replace_leader_by_transfer` |
//! | `heartbeat_resp_recovers_from_probing` | `replication/heartbeat_answer_ends_waiting` |
//! | `lagging_commit` | `commit/lagging_follower_told` |
//! | `probe_and_replicate` | `replication/figure_7` |
//! | `replicate_pause` | `flow_control/pause_is_per_follower` |
//! | `slow_follower_after_compaction`, `snapshot_succeed_via_app_resp…` | `snapshot/slow_follower_after_compaction`, `accepted_append_…` |
//! | the tests in `confchange/` | `arithmetic/change_…`; there is no step that only updates a node |
//! | the tables in `quorum/` | `arithmetic/commit_…`, `vote_…` |

mod arguments;
mod arithmetic;
mod bootstrap;
mod commands;
mod logger;
mod show;
mod transcript;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    panic::catch_unwind,
    path::Path,
    process::ExitCode,
};

use similar::TextDiff;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Runs every script whose name contains one of the arguments, or all of them.
fn main() -> Result<ExitCode> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let filters: Vec<_> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let mut names = script_names(&root)?;
    names.retain(|name| filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str())));

    let rewrite = std::env::var_os("QUORATE_REWRITE").is_some_and(|value| value != "0");
    let mut out = io::stdout().lock();
    let mut failed = 0;
    for name in &names {
        let result = catch_unwind(|| check(&root.join(format!("{name}.txt")), rewrite));
        if let Err(why) = result.unwrap_or_else(|_| Err("panicked".into())) {
            failed += 1;
            writeln!(out, "{name}: {why}\n")?;
            writeln!(out, "Replay it:  cargo test -p quorate-consensus --test scripts {name}\n")?;
        }
    }
    let topics: BTreeSet<_> = names.iter().filter_map(|name| name.split('/').next()).collect();
    writeln!(out, "{} scripts in {} topics, {failed} failed", names.len(), topics.len())?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the names of all scripts, such as `election/candidate_behind`.
fn script_names(root: &Path) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for topic in fs::read_dir(root)? {
        let topic = topic?.path();
        if !topic.is_dir() {
            continue;
        }
        for file in fs::read_dir(topic)? {
            let path = file?.path().strip_prefix(root)?.to_string_lossy().replace('\\', "/");
            names.extend(path.strip_suffix(".txt").map(str::to_owned));
        }
    }
    Ok(names)
}

fn check(path: &Path, rewrite: bool) -> Result {
    let expected = fs::read_to_string(path)?;
    check_opening(&expected)?;
    let actual = goldenscript::generate(&mut commands::Script::default(), &expected)?;
    if actual == expected {
        Ok(())
    } else if rewrite {
        Ok(fs::write(path, actual)?)
    } else {
        let diff = TextDiff::from_lines(&expected, &actual);
        Err(format!("differs\n{}", diff.unified_diff().header("expected", "actual")).into())
    }
}

/// A script opens with one sentence that says what it shows.
fn check_opening(script: &str) -> Result {
    let comment: Vec<_> = script.lines().map_while(|line| line.strip_prefix("# ")).collect();
    let opening = comment.join(" ");
    let sentences = opening.matches(". ").count() + usize::from(opening.ends_with('.'));
    if sentences == 1 {
        Ok(())
    } else {
        Err("a script opens with a comment of one sentence, ended by a full stop, and an empty line".into())
    }
}

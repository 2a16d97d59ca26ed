//! Runs simulated clusters. These tests need an optimized build, so run them with `cargo test-simulations`.
//!
//! `QUORATE_SEEDS` sets the number of seeds per profile.

mod efficiency;
mod log_time;
mod plans;
mod planted;
mod seeds;

use std::{env, fs, path::Path};

use quorate_simulator::plan::Plan;

/// Returns the seed count from `QUORATE_SEEDS`, or `usual` if the variable is not set.
fn number_of_seeds(usual: u64) -> u64 {
    let number = |text: String| text.parse().expect("QUORATE_SEEDS is a number");
    env::var("QUORATE_SEEDS").map_or(usual, number)
}

/// Stores a plan and returns the command that replays it.
fn replay(plan: &Plan) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../target/failures")
        .join(format!("{}-{}", plan.profile, plan.seed));
    let path = directory.join("plan.json");
    fs::create_dir_all(&directory).expect("the directory can be created");
    fs::write(&path, serde_json::to_vec_pretty(plan).expect("plans are serializable"))
        .expect("the plan can be written");
    format!("cargo simulate --plan {}", path.display())
}

//! Runs a test on the simulated operating system, where a seed determines thread scheduling and all delays.
//!
//! A test is ordinary blocking code, but it must take its clock, threads, channels and sockets from [`quorate_simulated_os::os`].

use std::{
    cell::{Cell, RefCell},
    env,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use quorate_simulated_os::os::{self, Config, Machine, Os, Process};

/// No test needs as much simulated time.
const TIME_LIMIT: Duration = Duration::from_secs(1800);

// All threads of a simulation are coroutines of one real thread, so they share these.
thread_local! {
    static OS: RefCell<Option<Os>> = const { RefCell::new(None) };
    static PORTS_USED: Cell<u16> = const { Cell::new(0) };
}

/// Runs `test` with the seed 1, or with `QUORATE_SEEDS` seeds from `QUORATE_SEED` on. `QUORATE_TRACE=1` prints the events of the
/// operating system and all log messages.
#[track_caller]
pub fn simulate(test: impl Fn()) {
    simulate_seeds(1, test);
}

/// Like [`simulate`], with at least `count` seeds, for a race that only some of them cause.
#[track_caller]
pub fn simulate_seeds(count: u64, test: impl Fn()) {
    run_seeds(count, &test);
}

/// Takes a trait object, so that the runner is compiled once instead of for each test.
#[track_caller]
fn run_seeds(count: u64, test: &dyn Fn()) {
    let number = |name| env::var(name).map_or(1, |text| text.parse::<u64>().expect("it is a number"));
    let first = number("QUORATE_SEED");
    let keep_trace = env::var_os("QUORATE_TRACE").is_some();
    for seed in first..first + number("QUORATE_SEEDS").max(count) {
        let outcome = run(Config { seed, time_limit: TIME_LIMIT, keep_trace }, test);
        for line in &outcome.trace {
            println!("{line}");
        }
        if let Err(failure) = outcome.result {
            panic!("after {:?} of simulated time, {failure}\nReplay it: {}", outcome.elapsed, replay(seed));
        }
        let leaked = outcome.leaked_threads;
        assert!(leaked.is_empty(), "leaked threads: {leaked:?}\nReplay it: {}", replay(seed));
    }
}

/// Returns the command that runs the current test with `seed`.
fn replay(seed: u64) -> String {
    // Cargo names a test binary `<target>-<hash>`.
    let binary = env::current_exe().unwrap();
    let file_name = binary.file_name().unwrap().to_string_lossy();
    let target = file_name.split('-').next().unwrap();
    // The simulated tests of `tests/system` are not part of `cargo test`.
    let command = if target == "simulated" { "test-optimized" } else { "test" };
    let name = thread::current().name().unwrap_or_default().to_owned();
    format!("QUORATE_SEED={seed} QUORATE_TRACE=1 cargo {command} --test {target} -- --exact {name}")
}

/// Runs `test` once, for a test that examines the outcome itself.
pub fn run<T>(config: Config, test: impl FnOnce() -> T) -> os::Outcome<T> {
    PORTS_USED.set(0);
    let outcome = os::run(config, |os| {
        OS.set(Some(os));
        test()
    });
    OS.set(None);
    outcome
}

/// Returns the operating system of the simulation, or `None` in real time.
pub fn try_os() -> Option<Os> {
    OS.with_borrow(Clone::clone)
}

/// Returns the operating system of the simulation.
pub fn os() -> Os {
    try_os().expect("the test runs in `simulate`")
}

/// Returns unused addresses on the machine of the caller, in the order of the node ids that initial members get.
pub fn addresses<const N: usize>() -> [String; N] {
    let host = Process::current().machine().host();
    [(); N].map(|()| format!("{host}:{}", 7001 + PORTS_USED.replace(PORTS_USED.get() + 1)))
}

/// Returns the data directory of the server at `address`.
pub fn directory(address: &str) -> PathBuf {
    PathBuf::from("/data").join(address.replace(':', "-"))
}

/// Moves a directory out of the way, as if its disk were replaced.
pub fn lose_directory(directory: &Path) {
    let aside = format!("/lost-{}", os().now().as_nanos());
    os::file_system().rename(directory, Path::new(&aside)).unwrap();
}

/// The addresses of the machines 1, 2 and 3.
pub const ON_MACHINES: [&str; 3] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];

/// Adds the machine `m<number>` with the address `10.0.0.<number>`.
///
/// Most tests run their servers in their own process. A test needs machines to kill a server, or to disturb the network.
pub fn machine(number: u8) -> Machine {
    os().add_machine(&format!("m{number}"), [10, 0, 0, number].into())
}

/// Like [`simulate`], for a test that provokes panics in its own process.
#[track_caller]
pub fn simulate_with_panics(test: impl Fn()) {
    simulate(|| with_panics(&test));
}

/// Runs a part of a simulated test that provokes panics in its own process.
pub fn with_panics(test: impl Fn()) {
    Process::current().allow_panics();
    // If the test itself panics, the simulation fails, but does not keep the message.
    if let Err(payload) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&test)) {
        println!("{}", quorate_env::util::panics::panic_message(&*payload));
        std::panic::resume_unwind(payload);
    }
}

//! Builds the command line that replays a test.

/// Options removed from the replay command. Each takes a value.
const LEFT_OUT: [&str; 2] = ["--seed", "--test-count"];

/// Returns the command line for a single test with `seed`.
pub(crate) fn command(arguments: &[String], seed: u64) -> String {
    let own_count = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
    let (own, node) = arguments.split_at(own_count);
    let mut words = Vec::new();
    let mut own = own.iter();
    while let Some(argument) = own.next() {
        let (flag, value) = argument.split_once('=').map_or((argument.as_str(), None), |(f, v)| (f, Some(v)));
        if !LEFT_OUT.contains(&flag) {
            words.push(quoted(argument));
        } else if value.is_none() {
            own.next();
        }
    }
    words.extend(["--seed".to_owned(), seed.to_string()]);
    words.extend(node.iter().map(|argument| quoted(argument)));
    words.join(" ")
}

/// Quotes an argument for a shell.
fn quoted(argument: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./,=:+".contains(c);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        argument.to_owned()
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_replaces_seed() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let command = |line| command(&words(line), 7);
        assert_eq!(command("workbench test --rate 5"), "workbench test --rate 5 --seed 7");
        assert_eq!(command("w test --seed 3 --rate 5"), "w test --rate 5 --seed 7");
        assert_eq!(command("w test --test-count 9 --rate 5"), "w test --rate 5 --seed 7");
        assert_eq!(command("w test --seed=3 -- --seed 9 a'b"), r"w test --seed 7 -- --seed 9 'a'\''b'");
    }
}

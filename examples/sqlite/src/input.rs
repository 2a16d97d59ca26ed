//! Buffers input lines until they form complete commands.
//!
//! A prefix of a statement is often valid SQL too, such as a `DELETE` without its `WHERE`, so nothing is sent
//! before the terminating semicolon. The servers run each command as one transaction, so statements between
//! `BEGIN` and `COMMIT` are buffered and sent as a single command.

use std::mem;

use sqlite_example::{
    Command, Sql,
    tokens::{Tokens, unquote},
};

/// The input that has not been sent yet.
#[derive(Default)]
pub(crate) struct Input {
    /// The migration name given to `.migrate`.
    migration: Option<String>,
    /// The SQL of each completed transaction.
    complete: Vec<String>,
    transaction: Transaction,
    /// The text after the last complete statement.
    rest: String,
}

#[derive(Default)]
struct Transaction {
    sql: String,
    has_begin: bool,
    /// The savepoints that were not released. Like `BEGIN`, they keep the transaction open.
    savepoints: Vec<String>,
}

impl Input {
    /// Adds a line and returns the commands to send. Returns none while a statement or transaction is
    /// incomplete.
    pub(crate) fn push_line(&mut self, mut line: &str) -> Vec<Command> {
        if self.is_empty()
            && let Some(arguments) = line.trim_start().strip_prefix(".migrate ")
        {
            let arguments = arguments.trim_start();
            let (name, sql) = arguments.split_once(char::is_whitespace).unwrap_or((arguments, ""));
            self.migration = Some(name.to_owned());
            line = sql;
        }
        self.rest.push_str(line);
        self.rest.push('\n');
        // Without this check, a long statement would be scanned again for each of its lines.
        if line.contains(';') {
            while let Some(length) = statement_length(&self.rest) {
                let statement: String = self.rest.drain(..length).collect();
                self.push_statement(&statement);
            }
        }
        if self.continues() || self.complete.is_empty() {
            return Vec::new();
        }

        let Self { migration, mut complete, .. } = mem::take(self);
        // A migration that was rolled back must not be recorded as done.
        complete.retain(|sql| !sql.is_empty());
        if let Some(name) = migration
            && !complete.is_empty()
        {
            return vec![Command::Migrate(name, Sql::new(complete.concat(), []))];
        }
        complete.into_iter().map(|sql| Command::Execute(Sql::new(sql, []))).collect()
    }

    /// Returns whether everything but comments has been sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.migration.is_none() && !self.continues()
    }

    fn continues(&self) -> bool {
        self.transaction.is_open() || Tokens::new(&self.rest).next().is_some()
    }

    fn push_statement(&mut self, statement: &str) {
        self.transaction.push(statement);
        if !self.transaction.is_open() {
            self.complete.push(mem::take(&mut self.transaction.sql));
        }
    }
}

impl Transaction {
    fn is_open(&self) -> bool {
        self.has_begin || !self.savepoints.is_empty()
    }

    /// Adds a statement. A misplaced or malformed `BEGIN` or `COMMIT` stays in the SQL, which then fails.
    fn push(&mut self, statement: &str) {
        let lowercase = statement.to_ascii_lowercase();
        let tokens: Vec<_> = Tokens::new(&lowercase).filter(|token| *token != "transaction").collect();
        match tokens[..] {
            ["begin", ";"] | ["begin", "deferred" | "immediate" | "exclusive", ";"] if !self.is_open() => {
                self.has_begin = true;
                return;
            }
            ["commit" | "end", ";"] if self.is_open() => {
                self.has_begin = false;
                self.savepoints.clear();
                return;
            }
            ["rollback", ";"] if self.is_open() => {
                *self = Self::default();
                return;
            }
            ["begin", ..] => self.has_begin = true,
            ["savepoint", .., name, ";"] => self.savepoints.push(unquote(name).to_owned()),
            ["release", .., name, ";"] => {
                if let Some(position) = self.find_savepoint(name) {
                    self.savepoints.truncate(position);
                }
            }
            ["rollback", "to", .., name, ";"] => {
                if let Some(position) = self.find_savepoint(name) {
                    self.savepoints.truncate(position + 1);
                }
            }
            _ => {}
        }
        self.sql.push_str(statement);
    }

    fn find_savepoint(&self, name: &str) -> Option<usize> {
        self.savepoints.iter().rposition(|savepoint| savepoint == unquote(name))
    }
}

/// Returns the length of the first statement, including its semicolon, or `None` if it is incomplete. Follows
/// the rules of `sqlite3_complete`, which would require unsafe code to call.
fn statement_length(text: &str) -> Option<usize> {
    let lowercase = text.to_ascii_lowercase();
    let is_modifier = |token: &str| matches!(token, "explain" | "query" | "plan" | "temp" | "temporary");
    let is_trigger =
        Tokens::new(&lowercase).filter(|token| !is_modifier(token)).take(2).eq(["create", "trigger"]);
    let mut tokens = Tokens::new(&lowercase);
    let mut previous = ["", ""];
    loop {
        let token = tokens.next()?;
        // The body of a trigger contains statements with their own semicolons.
        if token == ";" && (!is_trigger || previous == [";", "end"]) {
            return Some(text.len() - tokens.rest().len());
        }
        previous = [previous[1], token];
    }
}

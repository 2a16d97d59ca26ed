//! Runs client SQL deterministically and keeps it from harming the server.
//!
//! | SQL | handling |
//! |---|---|
//! | `random()`, `randomblob()`, `'now'`, `CURRENT_TIMESTAMP` | Derived from the command, including in defaults, triggers and views |
//! | `changes()`, `last_insert_rowid()` | Reset to 0 for each command |
//! | `total_changes()`, `'localtime'`, `'utc'` | Rejected: they depend on the connection or the machine |
//! | `fts3_tokenizer()` | Rejected: it reads and sets raw pointers in the server process |
//! | `BEGIN`, `COMMIT`, `ROLLBACK` | Rejected: each command is already atomic. Savepoints are supported |
//! | `ATTACH`, temporary and virtual tables, `ANALYZE`, `VACUUM`, most `PRAGMA`s | Rejected: they are not part of the replicated rows |
//! | `sqlite_…` and `quorate_…` tables, `EXPLAIN`, `PRAGMA integrity_check` | Allowed only in queries, because the file layout differs between servers |
//! | the maximum rowid | Rejected: SQLite would pick subsequent rowids at random |
//! | a non-terminating statement | Fails at a step limit that is the same on every server |
//!
//! All servers must run the same SQLite version, because different versions may visit rows in a different
//! order. Any divergence that these rules miss is detected when the servers compare digests.

use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;
use rusqlite::{
    Batch, Connection, Error, ErrorCode, OpenFlags, Result,
    config::DbConfig,
    fallible_iterator::FallibleIterator as _,
    functions::{Context, FunctionFlags},
    hooks::{AuthAction, AuthContext, Authorization},
    limits::Limit,
    params_from_iter,
};

use crate::{
    Reply, Sql, Value,
    connection::connect,
    tokens::{Tokens, unquote},
};

/// Step limit for a command, in thousands of SQLite VM instructions. A running command blocks all others.
const COMMAND_STEPS: u32 = 10_000;
/// Step limit for a query, in the same unit. It is higher because queries do not block commands.
const QUERY_STEPS: u32 = 1_000_000;
/// Maximum size of a value, row or reply.
pub(crate) const BYTES: usize = 4 << 20;
/// Size at which an error message is truncated. A syntax error quotes the entire rest of the script.
const ERROR_BYTES: usize = 1_000;

/// A command may not contain an identifier with one of these prefixes.
const RESERVED_PREFIXES: [&str; 2] = ["sqlite_", "quorate_"];
/// A command may not contain these names even as strings, because SQLite accepts `'name'` for a table,
/// savepoint or pragma. Every internal table and savepoint must be listed here.
const RESERVED_NAMES: [&str; 11] = [
    "dbstat",
    "pragma_quick_check",
    "quick_check",
    "quorate_command",
    "quorate_metadata",
    "quorate_migrations",
    "sqlite_master",
    "sqlite_schema",
    "sqlite_sequence",
    "sqlite_temp_master",
    "sqlite_temp_schema",
];
const QUERY_PRAGMAS: [&str; 5] =
    ["integrity_check", "table_info", "table_list", "index_list", "foreign_key_list"];

/// A connection that can safely run client SQL.
pub(crate) struct Sandbox {
    pub(crate) connection: Connection,
    running: Shared,
    is_writer: bool,
}

/// Context for the running client SQL, shared with the SQLite callbacks. `None` while internal SQL runs.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Option<Running>>>);

struct Running {
    now: Value,
    random: Pcg64,
    steps_left: u32,
    rejection: Option<&'static str>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, change: impl FnOnce(&mut Running) -> T) -> Result<T> {
        self.lock().as_mut().map(change).ok_or_else(|| error("only client SQL may call this function"))
    }

    /// Marks the running client SQL as rejected. Returns `false` if no client SQL is running.
    fn reject(&self, reason: &'static str) -> bool {
        self.with(|running| running.rejection.get_or_insert(reason).len()).is_ok()
    }
}

impl Sandbox {
    pub(crate) fn open(path: &Path, is_writer: bool) -> Result<Self> {
        // With `SQLITE_OPEN_READ_ONLY`, SQLite loads no triggers. A reader must see the same schema as the
        // writer, because it decides whether a statement is valid and whether it writes.
        let mut flags = OpenFlags::default();
        flags.set(OpenFlags::SQLITE_OPEN_CREATE, is_writer);
        let mut connection = connect(path, flags)?;
        connection.pragma_update(None, "query_only", !is_writer)?;
        let running = Shared::default();
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, BYTES as i32)?;
        replace_functions(&connection, &running)?;
        let [authorizer, progress, updates] = [(); 3].map(|()| running.clone());
        connection.authorizer(Some(move |context: AuthContext<'_>| match rejection(context, is_writer) {
            Some(reason) if authorizer.reject(reason) => Authorization::Deny,
            _ => Authorization::Allow,
        }))?;
        let is_exhausted = |running: &mut Running| {
            running.steps_left = running.steps_left.saturating_sub(1);
            running.steps_left == 0
        };
        let on_progress = move || {
            progress.with(is_exhausted).unwrap_or(false)
                && progress.reject("SQL execution took too many steps")
        };
        connection.progress_handler(1_000, Some(on_progress))?;
        connection.update_hook(Some(move |_, _: &str, _: &str, rowid| {
            if rowid == i64::MAX {
                updates.reject("the maximum rowid is not allowed");
            }
        }))?;
        Ok(Self { connection, running, is_writer })
    }

    /// Runs a client's statements. Returns `None` if one of them writes and this connection is read-only.
    ///
    /// SQL errors are deterministic, so they are returned in the reply. Local failures, such as I/O errors,
    /// are returned as `Err`.
    pub(crate) fn run(&self, sql: &Sql) -> Result<Option<Reply>> {
        // SQLite stops reading at a NUL byte, so it could run a partial statement.
        if sql.text.contains('\0') {
            return Ok(Some(Err("SQL must not contain a NUL byte".to_owned())));
        }
        if has_oversized_alter(&sql.text) {
            return Ok(Some(Err("the ALTER TABLE statement is too large".to_owned())));
        }
        if self.is_writer
            && let Some(name) = find_reserved_name(&sql.text)
        {
            let message = format!(
                "only a query may use the name `{name:.100}`; if it is a value, pass it as a parameter"
            );
            return Ok(Some(Err(message)));
        }
        *self.running.lock() = Some(Running {
            now: Value::Real((sql.now_ms as f64 + 210_866_760_000_000.0) / 86_400_000.0),
            random: Pcg64::seed_from_u64(sql.seed),
            steps_left: if self.is_writer { COMMAND_STEPS } else { QUERY_STEPS },
            rejection: None,
        });
        let result = self.run_statements(sql);
        if let Some(reason) = self.running.lock().take().and_then(|running| running.rejection) {
            return Ok(Some(Err(reason.to_owned())));
        }
        use ErrorCode::{
            AuthorizationForStatementDenied, ConstraintViolation, TooBig, TypeMismatch, Unknown,
        };
        match result.as_ref().err().and_then(Error::sqlite_error_code) {
            None
            | Some(Unknown | ConstraintViolation | TypeMismatch | TooBig | AuthorizationForStatementDenied) => {
                Ok(result.map_err(|error| truncated_message(&error)).transpose())
            }
            Some(_) => result.map(|_| None),
        }
    }

    fn run_statements(&self, sql: &Sql) -> Result<Option<Vec<Vec<Value>>>> {
        let mut statements = Batch::new(&self.connection, &sql.text);
        let mut result = Vec::new();
        while let Some(mut statement) = statements.next()? {
            match (self.is_writer, statement.is_explain() != 0) {
                (true, true) => return Err(error("only a query may contain EXPLAIN")),
                (false, false) if !statement.readonly() => return Ok(None),
                _ => result.clear(),
            }
            let columns = statement.column_count();
            let parameters = statement.parameter_count();
            let mut bytes = 0;
            let mut rows = statement.query(params_from_iter(sql.parameters.iter().take(parameters)))?;
            while let Some(row) = rows.next()? {
                let row = (0..columns).map(|column| row.get_ref(column)).collect::<Result<Vec<_>>>()?;
                bytes += row.iter().map(|value| 24 + value.as_bytes().map_or(0, <[u8]>::len)).sum::<usize>();
                if bytes > BYTES {
                    return Err(error("result too large; select fewer rows"));
                }
                result.push(row.into_iter().map(Value::from).collect());
            }
        }
        Ok(Some(result))
    }
}

/// Returns whether an `ALTER TABLE` statement exceeds the length limit.
///
/// SQLite reports an oversized default value for a new column as "out of memory", which would stop every
/// server.
fn has_oversized_alter(sql: &str) -> bool {
    let mut tokens = Tokens::new(sql);
    while tokens.rest().len() > BYTES {
        if !tokens.any(|token| token.eq_ignore_ascii_case("alter")) {
            return false;
        }
        let bytes: usize = tokens.by_ref().take_while(|token| *token != ";").map(str::len).sum();
        if bytes > BYTES {
            return true;
        }
    }
    false
}

/// Returns the first reserved name that `sql` uses.
///
/// The authorizer cannot check this. It does not see the target of `REFERENCES` or `RENAME TO`, and cannot
/// distinguish SQLite's own schema table accesses from the client's.
pub(crate) fn find_reserved_name(sql: &str) -> Option<String> {
    let lowercase = sql.to_ascii_lowercase();
    for token in Tokens::new(&lowercase) {
        let name = unquote(token);
        let is_string = token.starts_with('\'');
        let has_reserved_prefix = RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if RESERVED_NAMES.contains(&name) || (has_reserved_prefix && !is_string) {
            return Some(name.to_owned());
        }
    }
    None
}

/// Returns the reason to reject a client's action, or `None` if it is allowed.
fn rejection(context: AuthContext<'_>, is_writer: bool) -> Option<&'static str> {
    match context.action {
        AuthAction::Transaction { .. } => {
            Some("each command already runs as one transaction; omit BEGIN and COMMIT")
        }
        // Creating any temporary object inserts a row into the `temp` schema.
        AuthAction::Insert { .. } if context.database_name == Some("temp") => {
            Some("temporary objects are not replicated")
        }
        AuthAction::Pragma { pragma_name, .. }
            if !is_writer && QUERY_PRAGMAS.iter().any(|it| it.eq_ignore_ascii_case(pragma_name)) =>
        {
            None
        }
        // `ALTER TABLE` uses this pragma to check the rows against a new column.
        AuthAction::Pragma { pragma_name: "quick_check", pragma_value: Some(_) } => None,
        AuthAction::Pragma { .. } => Some("this PRAGMA is not replicated"),
        AuthAction::Attach { .. } | AuthAction::Unknown { .. } => Some("other databases are not replicated"),
        AuthAction::CreateVtable { .. } | AuthAction::Analyze { .. } => {
            Some("virtual tables and ANALYZE are not supported")
        }
        _ => None,
    }
}

/// Overrides the nondeterministic SQL functions. Like `random()`, the replacements cannot be used in an
/// index.
fn replace_functions(connection: &Connection, running: &Shared) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let [for_numbers, for_blobs] = [(); 2].map(|()| running.clone());
    connection.create_scalar_function("random", 0, flags, move |_| {
        for_numbers.with(|running| running.random.next_u64() as i64)
    })?;
    connection.create_scalar_function("randomblob", 1, flags, move |call| {
        let mut blob = vec![0; call.get::<i64>(0)?.clamp(1, BYTES as i64 + 1) as usize];
        for_blobs.with(|running| running.random.fill_bytes(&mut blob)).map(|()| blob)
    })?;
    connection.create_scalar_function("total_changes", 0, flags, |_| {
        Err::<i64, _>(error("total_changes() is not supported; use changes() instead"))
    })?;
    for arguments in [1, 2] {
        connection.create_scalar_function("fts3_tokenizer", arguments, flags, |_| {
            Err::<i64, _>(error("virtual tables are not supported"))
        })?;
    }
    // Delegate to SQLite's built-in date and time functions on a separate, empty database.
    let calendar = Arc::new(Mutex::new(Connection::open_in_memory()?));
    let plain = ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"]
        .map(|name| (name, name));
    let current = [("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")];
    plain.into_iter().chain(current).try_for_each(|(name, original)| {
        let running = running.clone();
        let calendar = Arc::clone(&calendar);
        connection.create_scalar_function(name, -1, flags, move |call| {
            let arguments = time_arguments(original, call, running.with(|running| running.now.clone())?)?;
            let select = format!("SELECT {original}({})", vec!["?"; arguments.len()].join(","));
            let calendar = calendar.lock().unwrap_or_else(PoisonError::into_inner);
            calendar
                .prepare_cached(&select)?
                .query_row(params_from_iter(arguments), |row| row.get_ref(0).map(Value::from))
        })
    })
}

/// Returns the arguments for a date or time function, substituting `now` wherever SQLite would read the
/// clock.
fn time_arguments(function: &str, call: &Context<'_>, now: Value) -> Result<Vec<Value>> {
    let mut arguments = Vec::new();
    let first = usize::from(function == "strftime");
    for position in 0..call.len() {
        let value = call.get_raw(position);
        let is_time = position == first || function == "timediff";
        // SQLite reads text and blob arguments only up to the first NUL byte.
        let word = value.as_bytes().ok().and_then(|bytes| bytes.split(|byte| *byte == 0).next());
        match &word.unwrap_or_default().to_ascii_lowercase()[..] {
            b"localtime" | b"utc" => {
                return Err(error("'localtime' and 'utc' are not supported: server time zones may differ"));
            }
            b"subsec" | b"subsecond" if is_time && function != "timediff" => {
                arguments.extend([now.clone(), value.into()])
            }
            b"now" | b"subsec" | b"subsecond" if is_time => arguments.push(now.clone()),
            _ => arguments.push(value.into()),
        }
    }
    if call.len() == first {
        arguments.push(now);
    }
    Ok(arguments)
}

fn truncated_message(error: &Error) -> String {
    let message = error.to_string();
    if message.len() <= ERROR_BYTES {
        return message;
    }
    let end = (0..=ERROR_BYTES).rfind(|end| message.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &message[..end])
}

fn error(message: &str) -> Error {
    Error::UserFunctionError(message.into())
}

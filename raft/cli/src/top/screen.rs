//! Controls the terminal while it shows a live table.

use std::io::{self, Write as _};

use crossterm::{
    cursor::{Hide, MoveTo, Show},
    event::{Event, KeyCode, KeyEvent, KeyModifiers, poll, read},
    execute, queue,
    style::Print,
    terminal::{
        BeginSynchronizedUpdate, Clear, ClearType, EndSynchronizedUpdate, EnterAlternateScreen,
        LeaveAlternateScreen, disable_raw_mode, enable_raw_mode, size,
    },
};

/// The whole terminal. When this is dropped, the terminal shows its earlier contents again.
pub(super) struct Screen;

/// What the user has entered.
pub(super) enum Input {
    End,
    /// The terminal has another size, so the table has to be drawn again.
    Resized,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        enable_raw_mode()?;
        // From here on, dropping `screen` restores the terminal, even after an error.
        let screen = Self;
        execute!(io::stdout(), EnterAlternateScreen, Hide)?;
        Ok(screen)
    }

    /// Replaces the shown text by the one that `text` returns for the terminal's width, as far as it fits. It is written
    /// over the old text in one piece, so that the
    /// terminal does not flicker.
    pub(super) fn show(&mut self, text: impl FnOnce(usize) -> String) -> io::Result<()> {
        let (width, height) = size()?;
        let text = text(width.into());
        let mut frame = Vec::new();
        queue!(frame, BeginSynchronizedUpdate, MoveTo(0, 0))?;
        for (row, line) in (0..height).zip(text.lines()) {
            let line: String = line.chars().take(width.into()).collect();
            queue!(frame, MoveTo(0, row), Print(line), Clear(ClearType::UntilNewLine))?;
        }
        queue!(frame, Clear(ClearType::FromCursorDown), EndSynchronizedUpdate)?;
        let mut stdout = io::stdout();
        stdout.write_all(&frame)?;
        stdout.flush()
    }

    /// Returns the input of the user, if there is any. Does not wait.
    pub(super) fn input(&mut self) -> io::Result<Option<Input>> {
        while poll(std::time::Duration::ZERO)? {
            let event = read()?;
            if matches!(event, Event::Resize(..)) {
                return Ok(Some(Input::Resized));
            }
            if let Some(KeyEvent { code, modifiers, .. }) = event.as_key_press_event() {
                let is_interrupt = code == KeyCode::Char('c') && modifiers.contains(KeyModifiers::CONTROL);
                if is_interrupt || code == KeyCode::Char('q') || code == KeyCode::Esc {
                    return Ok(Some(Input::End));
                }
            }
        }
        Ok(None)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _restored = execute!(io::stdout(), LeaveAlternateScreen, Show);
        let _restored = disable_raw_mode();
    }
}

//! Makes errors print their message also with `Debug`.
//!
//! `fn main() -> Result<(), Box<dyn Error>>` prints the error that ends it with `Debug`, and so do `unwrap`
//! and `expect`. A derived `Debug` would show names of fields there, and hide the sentence that says what to
//! do. So no public error derives it: each invokes this macro instead. `tests/tools/tidy` checks that.

/// Implements `Debug` for errors so that it prints the same as `Display`. A generic error names its
/// parameter: `Error<T> where T`.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_as_display {
    ($($error:ty $(where $parameter:ident)?),+ $(,)?) => { $(
        impl$(<$parameter>)? ::core::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                ::core::fmt::Display::fmt(self, f)
            }
        }
    )+ };
}

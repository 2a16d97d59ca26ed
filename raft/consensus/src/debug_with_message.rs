//! Makes errors print their name and their message with `Debug`.
//!
//! `fn main() -> Result<(), Box<dyn Error>>` prints the error that ends it with `Debug`, and so do `unwrap`
//! and `expect`. A derived `Debug` would show names of fields there, and hide the sentence that says what to
//! do. So no public error derives it: each invokes this macro instead. `tests/tools/tidy` checks that.

/// Implements `Debug` for an error as `Name: message`. The name is that of a struct, or of the variant of an
/// enum. The compiler checks that the list of variants is complete.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_with_message {
    ($error:ident $(<$parameter:ident>)?) => {
        impl$(<$parameter>)? ::core::fmt::Debug for $error$(<$parameter>)? {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                write!(f, "{}: {self}", stringify!($error))
            }
        }
    };
    ($error:ident: $($(#[$condition:meta])? $variant:ident),+) => {
        impl ::core::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                let name = match self {
                    $($(#[$condition])? Self::$variant { .. } => stringify!($variant),)+
                };
                write!(f, "{name}: {self}")
            }
        }
    };
}

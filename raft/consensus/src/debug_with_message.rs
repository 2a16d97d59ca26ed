//! A `Debug` implementation for errors that prints the name and the message.
//!
//! `unwrap`, `expect` and `fn main() -> Result<(), Box<dyn Error>>` all print errors with `Debug`. A derived
//! `Debug` would show field names and hide the actionable message, so every public error uses this macro
//! instead. `tests/tools/tidy` enforces this.

/// Implements `Debug` for an error as `Name: message`, where `Name` is the struct or enum variant. The
/// compiler checks that the variant list is exhaustive.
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

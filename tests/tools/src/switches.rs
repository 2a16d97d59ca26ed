//! Compiles many mutants into one binary, so that it is built only once. An environment variable selects the
//! active mutant.
//!
//! A mutated function contains both its original and its mutated body. This technique is known as mutant
//! schemata (Untch, Offutt and Harrold, ISSTA 1993). It does not work outside functions, in a `const fn`, or
//! with `-> impl Trait`; such mutants are built separately.

use std::{collections::BTreeSet, fmt::Write as _, ops::Range};

use syn::{Block, ImplItemFn, ItemFn, ReturnType, Signature, TraitItemFn, TypeImplTrait, visit::Visit};

/// The environment variable that holds the active mutant's [`key`].
pub(crate) const VARIABLE: &str = "QUORATE_MUTANT";

/// Returns the string that enables a mutant. It appears in a binary only if the mutant is compiled in.
pub(crate) fn key(name: &str) -> String {
    format!("<mutant {name}>")
}

/// Returns the names of the mutants whose keys appear in a binary.
pub(crate) fn names_in(code: &[u8]) -> BTreeSet<String> {
    let code = String::from_utf8_lossy(code);
    code.split("<mutant ").skip(1).filter_map(|rest| Some(rest.split_once('>')?.0.to_owned())).collect()
}

/// Inserts mutants into a source file. Each mutant is a pair of its name and the fully mutated file. Returns
/// the new source and the names of the inserted mutants.
pub(crate) fn insert<'a>(original: &str, mutants: &[(&'a str, String)]) -> (String, Vec<&'a str>) {
    let mut bodies = FunctionBodies::default();
    syn::parse_file(original).iter().for_each(|file| bodies.visit_file(file));
    let (mut text, mut names) = (original.to_owned(), Vec::new());
    // Iterate in reverse so that the offsets of the remaining bodies stay valid.
    for body in bodies.0.into_iter().rev() {
        let (before, after) = (&original[..body.start], &original[body.end..]);
        let mut branches = String::new();
        for (name, changed) in mutants {
            if let Some(block) = changed.strip_prefix(before).and_then(|rest| rest.strip_suffix(after))
                && syn::parse_str::<Block>(block).is_ok()
            {
                let _ = write!(branches, "if {} {block} else ", is_on(name));
                names.push(*name);
            }
        }
        if !branches.is_empty() {
            text.replace_range(body.clone(), &format!("{{ {branches}{} }}", &original[body]));
        }
    }
    (text, names)
}

/// Returns an expression that tests whether a mutant is enabled.
fn is_on(name: &str) -> String {
    let read = format!(
        "|| ::std::env::var({VARIABLE:?}).is_ok_and(|key| key == ::std::hint::black_box({:?}))",
        key(name)
    );
    format!("{{ static IS_ON: ::std::sync::LazyLock<bool> = ::std::sync::LazyLock::new({read}); *IS_ON }}")
}

/// The byte ranges, including braces, of the function bodies that can be duplicated. Nested functions are
/// skipped.
#[derive(Default)]
struct FunctionBodies(Vec<Range<usize>>);

impl FunctionBodies {
    fn add(&mut self, signature: &Signature, body: &Block) {
        if signature.constness.is_none() && !is_opaque(&signature.output) {
            self.0.push(body.brace_token.span.join().byte_range());
        }
    }
}

impl Visit<'_> for FunctionBodies {
    fn visit_item_fn(&mut self, function: &ItemFn) {
        self.add(&function.sig, &function.block);
    }

    fn visit_impl_item_fn(&mut self, function: &ImplItemFn) {
        self.add(&function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &TraitItemFn) {
        function.default.iter().for_each(|body| self.add(&function.sig, body));
    }
}

/// Returns whether a return type contains `impl Trait`. Two bodies would then return different types.
fn is_opaque(output: &ReturnType) -> bool {
    struct ImplTraitFinder(bool);

    impl Visit<'_> for ImplTraitFinder {
        fn visit_type_impl_trait(&mut self, _: &TypeImplTrait) {
            self.0 = true;
        }
    }

    let mut finder = ImplTraitFinder(false);
    finder.visit_return_type(output);
    finder.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_in_ordinary_functions_get_a_switch() {
        let original = "// §\nconst A: u8 = 1;\nconst fn b() -> u8 { 2 }\nfn c() -> impl Copy { 3 }\nimpl D { fn e() -> u8 { 4 + 5 } }";
        let mutants = ["1", "2", "3", "4", "5"].map(|digit| (digit, original.replace(digit, "0")));
        let (text, names) = insert(original, &mutants);
        assert_eq!(names, ["4", "5"]);
        assert_eq!(names_in(text.as_bytes()), ["4", "5"].map(str::to_owned).into());
        let body =
            format!("if {} {{ 0 + 5 }} else if {} {{ 4 + 0 }} else {{ 4 + 5 }}", is_on("4"), is_on("5"));
        assert_eq!(text, original.replace("4 + 5", &body));
    }
}

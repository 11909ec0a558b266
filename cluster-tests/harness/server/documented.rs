//! Extracts examples from the documentation, so that tests use them verbatim.

pub(in crate::harness) const KEYSTORES: &str =
    include_str!("../../../src/docs/deploy/keystores.md");

/// Returns the first `language` code block in the section of `deploy/keystores.md` whose heading starts with `heading`.
pub(crate) fn keystore_block(heading: &str, language: &str) -> &'static str {
    let section = KEYSTORES
        .split("\n## ")
        .find(|part| part.starts_with(heading))
        .expect("a section");
    let block = section
        .split(&format!("```{language}\n"))
        .nth(1)
        .expect("a block of code");
    block.split("```").next().expect("its end")
}

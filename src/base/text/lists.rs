//! Shortens lists for messages.

use std::borrow::Borrow;

/// Joins the first `shown_max` of `names` with commas, and counts the rest: `a, b and 3 more`.
pub fn first_names(names: &[impl Borrow<str>], shown_max: usize) -> String {
    names_of_total(&names[..names.len().min(shown_max)], names.len())
}

/// Joins `names` with commas. If they are only a part of `total` names, counts the rest.
pub fn names_of_total(names: &[impl Borrow<str>], total: usize) -> String {
    let joined = names.join(", ");
    match rest(names.len(), total) {
        Some(rest) => format!("{joined} {rest}"),
        None => joined,
    }
}

/// Returns `and N more` for a list that shows `shown` of `total` items, or `None` if it shows all.
pub fn rest(shown: usize, total: usize) -> Option<String> {
    (total > shown).then(|| format!("and {} more", total - shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortened_list_counts_its_rest() {
        assert_eq!(first_names(&["a", "b"], 2), "a, b");
        assert_eq!(first_names(&["a", "b", "c"], 2), "a, b and 1 more");
        assert_eq!(names_of_total(&["a"], 9), "a and 8 more");
    }
}

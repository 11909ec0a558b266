//! References to environment variables in the configuration. A reference is a scalar that consists
//! entirely of `${NAME}`.
//!
//! No other part of the configuration reads the environment.

/// Looks up an environment variable. Tests substitute their own environment.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the environment variable `name` of this process, if it is set.
pub fn process_variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Returns the variable name if `text` is a `${NAME}` reference, otherwise `None`.
///
/// White space around the reference and around the name is ignored. There is no partial
/// substitution and no nesting.
pub fn reference(text: &str) -> Option<&str> {
    let inner = text.trim().strip_prefix("${")?.strip_suffix('}')?;
    Some(inner.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_scalar_is_a_reference() {
        let table = [
            ("${FOO}", Some("FOO")),
            (" ${ FOO }\n", Some("FOO")),
            ("${}", Some("")),
            ("${FOO:-default}", Some("FOO:-default")),
            ("${HOME}/keys", None),
            ("$FOO", None),
            ("a${FOO}", None),
            ("${FOO", None),
            ("${", None),
            ("", None),
        ];
        for (text, expected) in table {
            assert_eq!(reference(text), expected, "{text}");
        }
    }
}

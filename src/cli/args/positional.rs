//! Reads a command's positional arguments and reports missing or extra ones.

use keswick_base::text::base64;

use crate::failure::Failure;

/// The remaining positional arguments of one command.
pub(crate) struct Arguments<'a> {
    command: String,
    rest: std::slice::Iter<'a, String>,
}

impl<'a> Arguments<'a> {
    /// Creates a reader for the positional arguments of `command`.
    pub(crate) fn new(command: &str, rest: &'a [String]) -> Self {
        Self {
            command: command.to_owned(),
            rest: rest.iter(),
        }
    }

    /// Creates a usage error for this command.
    pub(crate) fn usage(&self, message: impl Into<String>) -> Failure {
        Failure::usage(&self.command, message)
    }

    /// Takes the next argument, or returns a usage error if it is missing. `what` names the
    /// argument in the error message.
    pub(crate) fn required(&mut self, what: &str) -> Result<&'a str, Failure> {
        match self.rest.next() {
            Some(argument) => Ok(argument),
            None => Err(self.usage(format!("no {what} specified"))),
        }
    }

    /// Takes the next argument, if there is one.
    pub(crate) fn optional(&mut self) -> Option<&'a str> {
        self.rest.next().map(String::as_str)
    }

    /// Returns a usage error if any arguments remain.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        match self.rest.next() {
            None => Ok(()),
            Some(_) => Err(self.usage("too many arguments")),
        }
    }

    /// Decodes a base64 argument. `what` names the argument in the usage error.
    pub(crate) fn base64(&self, what: &str, text: &str) -> Result<Vec<u8>, Failure> {
        base64::decode(text.as_bytes())
            .map_err(|error| self.usage(format!("invalid {what}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments_of(rest: &[&str]) -> Vec<String> {
        rest.iter().map(|&argument| argument.to_owned()).collect()
    }

    #[test]
    fn arguments_are_taken_in_order() {
        let rest = arguments_of(&["a", "b"]);
        let mut arguments = Arguments::new("kes key dek", &rest);
        assert_eq!(arguments.required("key name").ok(), Some("a"));
        assert_eq!(arguments.optional(), Some("b"));
        assert_eq!(arguments.optional(), None);
        assert!(arguments.finish().is_ok());
    }
}

//! Parses one line of a shell file that sets variables.

/// A line that sets a variable, with or without `export`.
#[derive(Clone, Copy)]
pub struct Assignment<'a> {
    /// Name of the variable.
    pub name: &'a str,
    /// Whether the line begins with `export`.
    pub is_exported: bool,
    /// Rest of the line after the equals sign, with its quotes and its comment.
    pub rest: &'a str,
}

impl<'a> Assignment<'a> {
    /// Parses `line`. Returns `None` for a comment, an empty line or another command.
    pub fn parse(line: &'a str) -> Option<Self> {
        let (start, rest) = line.split_once('=')?;
        let (is_exported, name) = match start.split_whitespace().collect::<Vec<_>>()[..] {
            ["export", name] => (true, name),
            [name] => (false, name),
            _ => return None,
        };

        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        is_name.then_some(Self {
            name,
            is_exported,
            rest: rest.trim(),
        })
    }

    /// Returns the value without quotes, and without a comment or command that follows it.
    pub fn value(self) -> &'a str {
        // A quoted value ends at its closing quote, and any other at a comment or a semicolon.
        let terminators: &[&str] = match self.rest.get(..1) {
            Some("'") => &["' ", "'\t", "';"],
            Some("\"") => &["\" ", "\"\t", "\";"],
            _ => &[" #", "\t#", ";"],
        };
        let end = terminators
            .iter()
            .filter_map(|terminator| self.rest.find(terminator))
            .min();

        let value = &self.rest[..end.unwrap_or(self.rest.len())];
        value.trim().trim_matches(['\'', '"'])
    }
}

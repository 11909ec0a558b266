//! Reads the variables of an existing `env`, `service.env` or `admin.env`, which its user may have
//! edited.
//!
//! These files give a client its servers and credentials. They are parsed line by line, and never
//! run.

use std::collections::BTreeMap;
use std::path::Path;

use keswick_base::name::is_valid_key_name;
use keswick_base::os::files::{self, FileError};
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::decoding;

use crate::assignment::Assignment;
use crate::environment_file::{DEFAULT_KEY, LAST_GENERATED_LINE, VariableSet};

/// Text of a file with variables. It is empty if the file doesn't exist.
#[derive(Default)]
pub struct WrittenEnvironment(pub SecretString);

impl WrittenEnvironment {
    /// Reads the file at `path`, which may have been saved as UTF-16.
    ///
    /// # Errors
    ///
    /// [`FileError`] if the file exists, but can't be read.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        if !files::exists(path)? {
            return Ok(Self::default());
        }

        Ok(Self::join([&files::read(path)?]))
    }

    /// Returns the variables of files with these `contents`, of which later ones win.
    pub fn join<'a>(contents: impl IntoIterator<Item = &'a SecretBytes>) -> Self {
        let texts = contents.into_iter().map(|content| {
            let bytes = decoding::utf8(content.expose());
            SecretString::new(String::from_utf8_lossy(&bytes).into_owned())
        });
        let texts = texts.collect::<Vec<_>>();
        let parts = texts.iter().map(SecretString::expose).collect::<Vec<_>>();
        Self(SecretString::new(parts.join("\n")))
    }

    /// Returns whether the file is missing or empty.
    pub fn is_empty(&self) -> bool {
        self.0.expose().is_empty()
    }

    /// Returns all lines that set a variable.
    pub fn assignments(&self) -> impl Iterator<Item = Assignment<'_>> {
        self.0.expose().lines().filter_map(Assignment::parse)
    }

    /// Returns the last value of each variable.
    pub fn values(&self) -> BTreeMap<&str, &str> {
        let mut values = BTreeMap::new();
        values.extend(self.assignments().map(|line| (line.name, line.value())));
        values
    }

    /// Returns the last value that the file assigns to `variable`, or `None` if it assigns none.
    pub fn value(&self, variable: &str) -> Option<&str> {
        self.values().remove(variable)
    }

    /// Returns whether the file names the servers in the variables of `set`.
    pub fn has(&self, set: VariableSet) -> bool {
        self.value(set.servers()).is_some()
    }

    /// Splits a shell file into its generated commands and the lines that follow them, which are
    /// the default key and what the user has appended.
    pub fn split(&self) -> (Self, Self) {
        let text = self.0.expose();
        let (generated, rest) = text.split_once(LAST_GENERATED_LINE).unwrap_or((text, ""));
        // Skip the remainder of the last generated line.
        let appended = rest.split_once('\n').unwrap_or_default().1;

        let to_environment = |part: &str| Self(SecretString::new(part.to_owned()));
        (to_environment(generated), to_environment(appended))
    }

    /// Returns the URLs of the servers.
    pub fn servers(&self) -> Vec<String> {
        let list = self.value_for_minio_or_kes(VariableSet::servers);
        list.into_iter()
            .flat_map(|list| list.split(','))
            .map(str::to_owned)
            .collect()
    }

    /// Returns the path of the trusted certificates as it is written, or `None` if those of the
    /// system are trusted.
    pub fn ca_file(&self) -> Option<&str> {
        self.value_for_minio_or_kes(VariableSet::trusted_certificates)
    }

    /// Returns the value of MinIO's variable, or else that of `kes`. `variable` selects the name
    /// from each set.
    fn value_for_minio_or_kes(&self, variable: fn(VariableSet) -> &'static str) -> Option<&str> {
        [VariableSet::Minio, VariableSet::Kes]
            .into_iter()
            .find_map(|set| self.value(variable(set)))
    }

    /// Returns MinIO's default key, or `None` if the file has no plain name for it.
    pub fn default_key(&self) -> Option<&str> {
        // The value is either the name, or the generated `${VARIABLE:-name}`.
        let word = self.value(DEFAULT_KEY)?.split_whitespace().next()?;
        let name = word.rsplit(":-").next()?.trim_end_matches('}');
        is_valid_key_name(name).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> WrittenEnvironment {
        WrittenEnvironment(SecretString::new(text.to_owned()))
    }

    #[test]
    fn a_variable_is_read_in_every_usual_spelling() {
        for line in [
            "A=b c",
            "  export\tA='b c' # d",
            "A = \"b c\"; export A\r",
            "A=old\nexport A=b c\t# d\n# A=new\necho A=new",
        ] {
            assert_eq!(file(line).values(), [("A", "b c")].into(), "{line}");
        }
    }

    #[test]
    fn the_default_key_is_found_in_an_edited_line() {
        for line in [
            format!("export {DEFAULT_KEY}=\"${{{DEFAULT_KEY}:-old}}\" # was :-other"),
            format!("  export  {DEFAULT_KEY}='old'\t# keep"),
            format!("{DEFAULT_KEY}=old; export {DEFAULT_KEY}\r"),
        ] {
            assert_eq!(file(&line).default_key(), Some("old"), "{line}");
        }

        let computed = file(&format!("{DEFAULT_KEY}=$(cat name)"));
        assert_eq!(computed.default_key(), None);
    }
}

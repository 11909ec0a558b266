//! The file `aws.env`, with the variables of an AWS KMS client as literal values.
//!
//! The variables have a file of their own, because AWS's SDKs apply them to S3 and to all other
//! services too. A grant keeps the region, and the lines that the user has added.

use std::path::{Path, PathBuf};

use keswick_base::identity::Identity;
use keswick_base::os::files::{self, FileError, replace_or_create};
use keswick_base::os::system;
use keswick_base::text::quoting::{Shell, powershell_string, shell_word};

use super::variable_files::{AWS_VARIABLES, has_same_lines, join_lines};
use crate::DeploymentError;
use crate::assignment::Assignment;
use crate::written_environment::WrittenEnvironment;

/// Name of the file.
pub const AWS_FILE: &str = "aws.env";

const KEY_ID: &str = AWS_VARIABLES[0];
const SECRET: &str = AWS_VARIABLES[1];
const ENDPOINT: &str = "AWS_ENDPOINT_URL_KMS";
const CA_FILE: &str = "AWS_CA_BUNDLE";

/// Variables for the region. Some SDKs read only the first, and others only the second.
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// The SDKs need a region, and the servers accept any.
const DEFAULT_REGION: &str = "us-east-1";

/// The existing file of this identity, or of the application's first identity.
#[derive(Default)]
pub(super) struct AwsFile(WrittenEnvironment);

impl AwsFile {
    /// Reads the file in `directory`. Fails if it has the credentials of another service, of which
    /// it may be the last copy.
    pub(super) fn read(directory: &Path) -> Result<Self, DeploymentError> {
        let path = directory.join(AWS_FILE);
        let file = WrittenEnvironment::read(&path)?;
        if file
            .value(KEY_ID)
            .is_some_and(|id| !Identity::from_user_input(id).is_key_hash())
        {
            return Err(DeploymentError::Refused(format!(
                "'{}' has the credentials of another service; give that file another name",
                path.display()
            )));
        }
        Ok(Self(file))
    }

    /// Returns the URL of the API, if the file has one.
    pub(super) fn url(&self) -> Option<&str> {
        self.0.value(ENDPOINT)
    }

    /// Returns the secret access key, if the file has that of `identity`.
    pub(super) fn secret_of(&self, identity: &Identity) -> Option<&str> {
        self.0
            .value(SECRET)
            .filter(|_| self.0.value(KEY_ID) == Some(identity.as_str()))
    }

    /// Writes the file into `directory`, and returns the change, if there is one.
    pub(super) fn write(
        &self,
        directory: &Path,
        url: &str,
        ca_file: Option<&str>,
        identity: &Identity,
        secret: &str,
    ) -> Result<Option<String>, FileError> {
        let region = REGIONS
            .iter()
            .find_map(|name| self.0.value(name))
            .unwrap_or(DEFAULT_REGION);
        let settings = [(ENDPOINT, url)]
            .into_iter()
            .chain(ca_file.map(|path| (CA_FILE, path)))
            .chain(REGIONS.map(|name| (name, self.0.value(name).unwrap_or(region))))
            .chain([(KEY_ID, identity.as_str())])
            .map(|(name, value)| format!("{name}={}\n", shell_word(value)))
            .collect::<String>();
        let new = join_lines(&[&settings, SECRET, "=", secret, "\n"], &self.added_lines());

        let path = directory.join(AWS_FILE);
        let exists = files::exists(&path)?;
        if exists && has_same_lines(&self.0, &new) {
            return Ok(None);
        }
        replace_or_create(&path, new.0.expose())?;
        Ok(Some(format!(
            "{} {AWS_FILE}",
            if exists { "updated" } else { "created" }
        )))
    }

    /// Removes the generated variables from the file in `directory`, and the file if it has nothing
    /// else. Returns the change, if there is one.
    pub(super) fn remove(&self, directory: &Path) -> Result<Option<String>, FileError> {
        let path = directory.join(AWS_FILE);
        if !files::exists(&path)? {
            return Ok(None);
        }

        match &self.added_lines()[..] {
            [] => std::fs::remove_file(&path).map_err(files::failed("remove", &path))?,
            lines => replace_or_create(&path, join_lines(&[], lines).0.expose())?,
        }
        Ok(Some(format!("removed the variables of {AWS_FILE}")))
    }

    /// Returns the lines that set no generated variable.
    fn added_lines(&self) -> Vec<&str> {
        let generated = [[KEY_ID, SECRET], [ENDPOINT, CA_FILE], REGIONS].concat();
        let is_generated =
            |line| Assignment::parse(line).is_some_and(|line| generated.contains(&line.name));
        self.0
            .0
            .expose()
            .lines()
            .filter(|line| !is_generated(line))
            .collect()
    }
}

/// Returns the command that loads the file at `path` into the user's shell.
pub fn load_command(path: PathBuf) -> String {
    let path = std::path::absolute(&path).unwrap_or(path);
    let path = path.to_string_lossy();
    match system::SHELL {
        Shell::Posix => format!("set -a; . {}; set +a", shell_word(&path)),
        Shell::PowerShell => format!(
            "switch -Regex -File {} {{ '^(\\w+)=(.*)' {{ Set-Item \"env:$($Matches[1])\" \
             $Matches[2].Trim(\"'\") }} }}",
            powershell_string(&path)
        ),
    }
}

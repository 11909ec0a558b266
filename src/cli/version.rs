//! `kes --version`, and the version information that the server's banner also shows.

use keswick_base::clock::Timestamp;
use keswick_base::os::system;
use keswick_base::version::{COMMIT, VERSION};

use super::failure::Failure;
use super::terminal::output::{Output, Style};

/// Returns the operating system and architecture with Go's names, such as `linux/amd64`.
pub(crate) fn platform() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        arch => arch,
    };
    format!("{}/{arch}", system::NAME)
}

/// Returns the rows of the version output. Each row has a label, a value and a remark.
pub(crate) fn rows() -> [[String; 3]; 4] {
    let year = Timestamp::now()
        .to_rfc3339()
        .split('-')
        .next()
        .unwrap_or_default()
        .to_owned();

    let row =
        |label: &str, value: String, remark: &str| [label.to_owned(), value, remark.to_owned()];
    [
        row("Version", VERSION.to_owned(), &format!("commit={COMMIT}")),
        row("Runtime", format!("rust {}", platform()), "compiler=rustc"),
        row(
            "License",
            env!("CARGO_PKG_LICENSE").to_owned(),
            "https://www.apache.org/licenses/LICENSE-2.0",
        ),
        row("Copyright", format!("{year} Keswick authors"), ""),
    ]
}

/// Prints the version block.
pub(crate) fn run(json: bool) -> Result<(), Failure> {
    let output = Output::detect();
    if json {
        return output.print_fields(&[
            ("version", VERSION),
            ("commit", COMMIT),
            ("platform", &platform()),
            ("license", env!("CARGO_PKG_LICENSE")),
        ]);
    }

    let line = |[label, value, remark]: [String; 3]| {
        let line = format!(
            "{label:<10} {value:<22} {}",
            output.paint(Style::FAINT, &remark)
        );
        format!("{}\n", line.trim_end())
    };
    output.print(&rows().map(line).concat())
}

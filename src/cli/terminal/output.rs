//! Command output: terminal mode, colors and Go-compatible JSON.
//!
//! Layout and colors are chosen independently. The *layout* is human-readable in terminal mode and
//! machine-readable otherwise. *Colors* depend on what standard output supports.
//!
//! The JSON is escaped as by Go's encoder, because scripts were written for the output of MinIO
//! KES, the Go program that this one replaces. "For compatibility" also refers to that program.

use std::io::{self, IsTerminal};

use keswick_base::os::system;
use keswick_base::text::printable::{
    escape_for_display, escape_json_for_display, escape_lines_for_display,
};
use keswick_base::text::redaction::redact_keys;
use serde::Serialize;
use zeroize::Zeroizing;

use super::color::When;
use super::progress_line::{write_stderr, write_stdout};
use super::width::align;
use crate::failure::Failure;

/// The range of colors that a terminal supports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ColorSupport {
    /// No escape sequences at all, not even for bold.
    None,
    /// The 16 basic ANSI colors.
    Ansi16,
    /// The 6 × 6 × 6 color cube of 256-color terminals.
    Ansi256,
    /// 24-bit color.
    True,
}

/// Looks up an environment variable. Tests substitute their own environment.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

impl ColorSupport {
    /// Detects the color support of standard output from environment variables.
    fn detect(env: EnvLookup<'_>, stdout_is_terminal: bool) -> Self {
        let has_value = |name: &str, value: &str| env(name).as_deref() == Some(value);
        let is_forced =
            env("CLICOLOR_FORCE").is_some_and(|value| !value.is_empty() && value != "0");
        if env("NO_COLOR").is_some_and(|value| !value.is_empty())
            || (has_value("CLICOLOR", "0") && !is_forced)
        {
            return Self::None;
        }

        let palette = if stdout_is_terminal {
            Self::of_terminal(env)
        } else {
            Self::None
        };
        if is_forced {
            palette.max(Self::Ansi16)
        } else {
            palette
        }
    }

    fn of_terminal(env: EnvLookup<'_>) -> Self {
        let term = env("TERM").unwrap_or_default();
        match env("COLORTERM").unwrap_or_default().to_lowercase().as_str() {
            // GNU Screen inherits `COLORTERM` from the outer terminal, but may lack 24-bit color.
            "truecolor" | "24bit" if term.starts_with("screen") => return Self::Ansi256,
            "truecolor" | "24bit" => return Self::True,
            "yes" | "true" => return Self::Ansi256,
            _ => {}
        }

        match term.as_str() {
            "linux" => Self::Ansi16,
            term if term.contains("256color") => Self::Ansi256,
            term if term.contains("color") || term.contains("ansi") => Self::Ansi16,
            _ => Self::None,
        }
    }
}

/// Text attributes and foreground color.
#[derive(Clone, Copy, Default)]
pub(crate) struct Style {
    pub(crate) bold: bool,
    pub(crate) faint: bool,
    pub(crate) underline: bool,
    pub(crate) rgb: Option<[u8; 3]>,
}

impl Style {
    pub(crate) const BOLD: Self = Self {
        bold: true,
        ..Self::PLAIN
    };
    pub(crate) const FAINT: Self = Self {
        faint: true,
        ..Self::PLAIN
    };
    /// Style of list headers.
    pub(crate) const UNDERLINE: Self = Self {
        underline: true,
        ..Self::PLAIN
    };
    /// Style of table headings.
    pub(crate) const HEADING: Self = Self {
        bold: true,
        faint: true,
        ..Self::PLAIN
    };
    const PLAIN: Self = Self {
        bold: false,
        faint: false,
        underline: false,
        rgb: None,
    };

    /// Creates a style with the foreground color `0xRRGGBB`.
    pub(crate) const fn rgb(rgb: u32) -> Self {
        let [_, r, g, b] = rgb.to_be_bytes();
        Self {
            rgb: Some([r, g, b]),
            ..Self::PLAIN
        }
    }

    /// Returns this style with bold added.
    pub(crate) const fn bold(self) -> Self {
        Self { bold: true, ..self }
    }

    /// Wraps `text` in this style's escape sequences, using only those that `palette` supports.
    pub(crate) fn paint(self, palette: ColorSupport, text: &str) -> String {
        let mut codes: Vec<String> = Vec::new();
        if palette != ColorSupport::None && !text.is_empty() {
            let attributes = [(self.bold, "1"), (self.faint, "2"), (self.underline, "4")];
            codes.extend(
                attributes
                    .iter()
                    .filter(|(on, _)| *on)
                    .map(|(_, code)| (*code).to_owned()),
            );
            codes.extend(self.rgb.map(|rgb| color_code(palette, rgb)));
        }

        if codes.is_empty() {
            return text.to_owned();
        }
        format!("\x1b[{}m{text}\x1b[0m", codes.join(";"))
    }
}

/// Returns the escape sequence parameters for the foreground color nearest to `rgb`.
fn color_code(palette: ColorSupport, rgb: [u8; 3]) -> String {
    match palette {
        ColorSupport::None => String::new(),
        ColorSupport::Ansi16 => {
            // A color component counts as on if it exceeds a third of full intensity. The color is
            // bright if any component exceeds three quarters.
            let bit = |component: u8, value: u8| if component > 85 { value } else { 0 };
            let [r, g, b] = rgb;
            let base = if rgb.iter().any(|&component| component > 191) {
                90
            } else {
                30
            };
            // The normal colors have the codes from 30, and the bright ones from 90.
            (base + bit(r, 1) + bit(g, 2) + bit(b, 4)).to_string()
        }
        ColorSupport::Ansi256 => {
            const LEVELS: [u8; 6] = [0, 95, 135, 175, 215, 255];
            let nearest = |component: u8| {
                (0u8..6)
                    .zip(LEVELS.map(|level| level.abs_diff(component)))
                    .min_by_key(|(_, distance)| *distance)
                    .map_or(0, |(index, _)| index)
            };
            let [r, g, b] = rgb.map(nearest);
            // The color cube starts after the 16 basic colors.
            format!("38;5;{}", 16 + 36 * r + 6 * g + b)
        }
        ColorSupport::True => format!("38;2;{};{};{}", rgb[0], rgb[1], rgb[2]),
    }
}

/// Layout and color settings for standard output.
#[derive(Clone, Copy)]
pub(crate) struct Output {
    /// Whether to use the human-readable layout (terminal mode).
    pub(crate) terminal: bool,
    /// Color support of standard output.
    pub(crate) palette: ColorSupport,
    /// Number of columns of standard output, or `None` if it is no terminal.
    pub(crate) width: Option<usize>,
}

impl Output {
    /// Detects the output settings. Terminal mode is on if standard output or standard error is a
    /// terminal.
    pub(crate) fn detect() -> Self {
        let stdout = io::stdout().is_terminal();
        Self {
            terminal: stdout || io::stderr().is_terminal(),
            palette: ColorSupport::detect(&|name| std::env::var(name).ok(), stdout),
            width: system::terminal_columns(),
        }
    }

    /// Detects the output settings, with terminal mode on only if standard output is a terminal.
    ///
    /// Use this for commands whose output is often captured with `$(...)` or a pipe in an
    /// interactive shell.
    pub(crate) fn detect_captured() -> Self {
        Self {
            terminal: io::stdout().is_terminal(),
            ..Self::detect()
        }
    }

    /// Applies the `--color` flag to these settings.
    pub(crate) fn with_color(self, when: When) -> Self {
        let palette = match when {
            When::Auto => self.palette,
            When::Always => self.palette.max(ColorSupport::Ansi256),
            When::Never => ColorSupport::None,
        };
        Self { palette, ..self }
    }

    /// Applies the `--json` flag of a command that prints JSON whenever it is not in terminal mode.
    pub(crate) fn with_json(self, json: bool) -> Self {
        let terminal = self.terminal && !json;
        Self { terminal, ..self }
    }

    /// Writes one JSON object with the `fields` in their order, and a newline.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be written.
    pub(crate) fn print_fields(&self, fields: &[(&str, &str)]) -> Result<(), Failure> {
        self.print(&Zeroizing::new(json_object(fields)?))?;
        self.print("\n")
    }

    /// Formats `rows` in aligned columns below `header`. An empty cell is shown as `-`. If the
    /// terminal is too narrow, each row becomes a list of labeled values instead.
    pub(crate) fn table<const N: usize>(
        &self,
        header: [&str; N],
        rows: impl Iterator<Item = [String; N]>,
    ) -> String {
        let format_cell = |cell: String| {
            if cell.is_empty() {
                "-".to_owned()
            } else {
                escape_for_display(&cell).into_owned()
            }
        };
        let rows = rows.map(|row| row.map(format_cell)).collect::<Vec<_>>();

        let (header_line, lines) = align(header, &rows, "  ");
        let table = [header_line]
            .into_iter()
            .chain(lines)
            .map(|line| line + "\n");
        self.fit_table(table.collect(), header, &rows)
    }

    /// Applies `style` to `text`, limited to what standard output supports.
    pub(crate) fn paint(&self, style: Style, text: &str) -> String {
        style.paint(self.palette, text)
    }

    /// Writes `text` to standard output and flushes it.
    ///
    /// # Errors
    ///
    /// [`Failure::Output`] if the write fails, for example on a closed pipe or a full disk.
    pub(crate) fn print(&self, text: &str) -> Result<(), Failure> {
        write_stdout(io::stdout(), text.as_bytes()).map_err(Failure::Output)
    }

    /// Writes `bytes` unchanged, like [`Self::print`]. On Windows, fails if standard output is a
    /// pipe, because PowerShell may convert its content to text.
    pub(crate) fn print_bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        system::binary_output()
            .and_then(|stdout| write_stdout(stdout, bytes))
            .map_err(Failure::Output)
    }

    /// Writes `value` as JSON. The output is indented only in terminal mode and if `may_indent` is
    /// set.
    ///
    /// # Errors
    ///
    /// Fails if `value` cannot be serialized or standard output cannot be written.
    pub(crate) fn print_json<T: Serialize>(
        &self,
        value: &T,
        may_indent: bool,
    ) -> Result<(), Failure> {
        let mut text = json(value, may_indent && self.terminal)?;
        text.push('\n');
        self.print(&text)
    }
}

/// Writes a line to standard error with a colored label such as `Error:` or `WARNING:`.
///
/// For compatibility, color support is detected on standard output. Control characters are escaped,
/// because parts of the message may come from a server.
pub(crate) fn print_labeled_error(label: &str, message: &str) {
    const RED: Style = Style::rgb(0x00ac_0000);
    let label = RED.paint(Output::detect().palette, &format!("{label} "));
    print_stderr(&format!("{label}{}\n", escape_lines_for_display(message)));
}

/// Prints each of the `warnings` on standard error.
pub(crate) fn print_warnings(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        print_labeled_error("WARNING:", &warning);
    }
}

/// Runs `work`, and prints the warnings that it has collected, even if it fails.
pub(crate) fn with_warnings<T>(work: impl FnOnce(&mut Vec<String>) -> T) -> T {
    let mut warnings = Vec::new();
    let result = work(&mut warnings);
    print_warnings(warnings);
    result
}

/// Prints information on standard error, where it doesn't disturb scripts that read the output.
pub(crate) fn print_note(message: &str) {
    print_stderr(&format!("Note: {}\n", escape_lines_for_display(message)));
}

/// Writes `text` to standard error and ignores write errors, which cannot be reported anywhere.
///
/// API keys are redacted, so that a key that was passed as a name doesn't end up in the user's
/// logs.
pub(crate) fn print_stderr(text: &str) {
    let _ = write_stderr(&redact_keys(text));
}

/// Returns whether the session is interactive: standard input and standard error are terminals.
pub(crate) fn is_interactive_session() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Reports a successful change in an interactive session. For compatibility, scripts get no output.
pub(crate) fn print_confirmation(line: &str) {
    if is_interactive_session() {
        print_stderr(&format!("{}\n", escape_lines_for_display(line)));
    }
}

/// Reports a successful change. With `json`, prints `result` on standard output. Otherwise passes
/// `line` to [`print_confirmation`].
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub(crate) fn report_change(
    json: bool,
    line: &str,
    result: &serde_json::Value,
) -> Result<(), Failure> {
    if json {
        return Output::detect().print_json(result, false);
    }

    print_confirmation(line);
    Ok(())
}

/// Serializes `value` like Go's JSON encoder: with `<`, `>` and `&` escaped, and without a trailing
/// newline. Also escapes characters that could mislead a reader on a terminal.
///
/// # Errors
///
/// [`Failure::Json`] if `value` cannot be serialized.
pub(crate) fn json<T: Serialize>(value: &T, indent: bool) -> Result<String, Failure> {
    let text = if indent {
        serde_json::to_string_pretty(value)
    } else {
        serde_json::to_string(value)
    };

    // A plain replacement is safe, because these characters only occur inside JSON strings.
    let text = text
        .map_err(Failure::Json)?
        .replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026");
    Ok(escape_json_for_display(&text).into_owned())
}

/// Formats a JSON object with the `fields` in their order, without a trailing newline.
///
/// # Errors
///
/// Fails like [`json`].
pub(crate) fn json_object(fields: &[(&str, &str)]) -> Result<String, Failure> {
    struct Fields<'a>(&'a [(&'a str, &'a str)]);

    impl Serialize for Fields<'_> {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_map(self.0.iter().copied())
        }
    }

    json(&Fields(fields), false)
}

/// Formats a header followed by one name per line. Returns an empty string if there are no names.
pub(crate) fn name_list(header: &str, names: &[String]) -> String {
    if names.is_empty() {
        return String::new();
    }

    let mut text = format!("{header}\n");
    for name in names {
        text.push_str(&escape_for_display(name));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(variables: &[(&str, &str)], terminal: bool) -> ColorSupport {
        let env = |name: &str| {
            variables
                .iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| (*value).to_owned())
        };
        ColorSupport::detect(&env, terminal)
    }

    #[test]
    fn color_support_is_detected_from_the_terminal() {
        for (variables, palette) in [
            (&[("TERM", "dumb")][..], ColorSupport::None),
            (&[("TERM", "xterm")], ColorSupport::None),
            (&[("TERM", "screen")], ColorSupport::None),
            (&[], ColorSupport::None),
            (&[("TERM", "linux")], ColorSupport::Ansi16),
            (&[("TERM", "xterm-256color")], ColorSupport::Ansi256),
            (
                &[("TERM", "xterm-256color"), ("COLORTERM", "truecolor")],
                ColorSupport::True,
            ),
            (
                &[("TERM", "xterm-256color"), ("NO_COLOR", "1")],
                ColorSupport::None,
            ),
            (
                &[("TERM", "xterm-256color"), ("CLICOLOR", "0")],
                ColorSupport::None,
            ),
            (
                &[("TERM", "xterm"), ("CLICOLOR_FORCE", "1")],
                ColorSupport::Ansi16,
            ),
        ] {
            assert_eq!(detect(variables, true), palette, "{variables:?}");
        }
        assert_eq!(
            detect(&[("TERM", "xterm-256color")], false),
            ColorSupport::None
        );
        assert_eq!(
            detect(&[("CLICOLOR_FORCE", "1")], false),
            ColorSupport::Ansi16
        );
    }

    #[test]
    fn rgb_colors_map_to_the_expected_256_color_codes() {
        for (rgb, code) in [
            (0x00ac_0000, "38;5;124"),
            (0x0026_8bd2, "38;5;32"),
            (0x0000_f700, "38;5;46"),
            (0x0000_afaf, "38;5;37"),
            (0x002e_42d1, "38;5;26"),
            (0x00fe_de00, "38;5;220"),
            (0x00fe_0000, "38;5;196"),
        ] {
            let painted = Style::rgb(rgb).paint(ColorSupport::Ansi256, "x");
            assert_eq!(painted, format!("\x1b[{code}mx\x1b[0m"));
        }
    }

    #[test]
    fn styles_combine_and_are_omitted_without_color_support() {
        let style = Style::rgb(0x0000_f700).bold();
        assert_eq!(
            style.paint(ColorSupport::Ansi256, "●"),
            "\x1b[1;38;5;46m●\x1b[0m"
        );
        assert_eq!(
            style.paint(ColorSupport::True, "●"),
            "\x1b[1;38;2;0;247;0m●\x1b[0m"
        );
        assert_eq!(style.paint(ColorSupport::None, "●"), "●");
        assert_eq!(Style::default().paint(ColorSupport::True, "x"), "x");
    }

    #[test]
    fn color_always_forces_colors_and_color_never_disables_them() {
        let plain = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        assert_eq!(
            plain.with_color(When::Always).palette,
            ColorSupport::Ansi256
        );
        assert_eq!(plain.with_color(When::Auto).palette, ColorSupport::None);
        let colorful = Output {
            terminal: true,
            palette: ColorSupport::True,
            width: None,
        };
        assert_eq!(
            colorful.with_color(When::Always).palette,
            ColorSupport::True
        );
        assert_eq!(colorful.with_color(When::Never).palette, ColorSupport::None);
    }

    #[test]
    fn json_is_escaped_for_html() {
        assert_eq!(
            json(&["<a&b>"], false).ok().as_deref(),
            Some("[\"\\u003ca\\u0026b\\u003e\"]")
        );
        let deceptive = json(&["\u{2028}\u{202e}\u{85}"], true).ok();
        let expected = "[\n  \"\\u2028\\u202e\\u0085\"\n]";
        assert_eq!(deceptive.as_deref(), Some(expected));
    }

    #[test]
    fn an_empty_list_prints_nothing() {
        assert_eq!(name_list("Key", &[]), "");
        assert_eq!(name_list("Key", &["a".into(), "b".into()]), "Key\na\nb\n");
        let deceptive = name_list("Key", &["a\u{1b}[2K".into()]);
        assert_eq!(deceptive, "Key\na\\u{1b}[2K\n");
    }
}

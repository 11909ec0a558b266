//! The YAML document as a tree of sequences, mappings and scalars. Scalars keep their source text
//! and line.
//!
//! serde isn't used because it loses the line of a value and its spelling (`0123`, `1.0`, `true`),
//! and the configuration format depends on both. An alias shares the node of its anchor, so a small
//! file always yields a small tree.

use std::collections::HashMap;
use std::rc::Rc;

use granit_parser::{
    ErrorKind, Event, Marker, Options, Parser, ScalarStyle, ScanError, Span, Tag as RawTag, options,
};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::error::ConfigError;
use crate::lenient_yaml;

/// Maximum nesting depth of a document. The configuration needs six levels.
const DEPTH_MAX: usize = 64;

/// Maximum depth of the tree if each alias counts as the value of its anchor. Hashing and dropping
/// a tree are recursive, so a long chain of aliases would overflow the stack.
const EXPANDED_DEPTH_MAX: usize = 1000;

/// Maximum number of YAML nodes that a fingerprint can cover.
const FINGERPRINT_NODES_MAX: usize = 10_000;

/// Maximum number of bytes to parse for one document, summed over all passes. Each fix for
/// non-standard YAML causes another pass.
const PARSED_BYTES_MAX: usize = 64 << 20;

/// Fingerprint of a YAML subtree. Allows comparing subtrees without keeping their content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct YamlSubtreeFingerprint([u8; 32]);

/// A value in the document.
pub(crate) struct Node {
    /// Position at which the value starts.
    pub(crate) at: Position,
    pub(crate) kind: Kind,
    /// Number of levels below this node, including those that aliases add.
    depth: usize,
}

/// Content of a node.
pub(crate) enum Kind {
    /// A string, number, boolean or null.
    Scalar(Scalar),
    /// A list.
    Sequence(Vec<Rc<Node>>),
    /// Key-value pairs in file order, including merge keys and duplicates.
    Mapping(Vec<(Rc<Node>, Rc<Node>)>),
}

/// A scalar as it was written.
pub(crate) struct Scalar {
    /// Source text, unquoted and unescaped. May be a secret.
    pub(crate) text: Zeroizing<String>,
    /// YAML type of the scalar.
    pub(crate) tag: Tag,
}

/// A line and column in the YAML file. Lines start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Position {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

/// The type of a scalar.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tag {
    Null,
    Bool,
    Int,
    Float,
    Str,
    Binary,
    Merge,
}

impl Tag {
    /// Returns the name of the tag for error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Null => "!!null",
            Self::Bool => "!!bool",
            Self::Int => "!!int",
            Self::Float => "!!float",
            Self::Str => "!!str",
            Self::Binary => "!!binary",
            Self::Merge => "!!merge",
        }
    }

    /// Infers the type of a plain (unquoted) scalar from its text.
    fn from_plain_text(text: &str) -> Self {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => Self::Null,
            "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Self::Bool,
            "<<" => Self::Merge,
            _ if is_integer(text) => Self::Int,
            _ if is_float(text) => Self::Float,
            _ => Self::Str,
        }
    }

    /// Returns the type for an explicit tag, or `None` if the tag is not in the YAML core schema.
    fn from_explicit_tag(tag: &RawTag) -> Option<Self> {
        if !tag.is_yaml_core_schema() {
            return None;
        }
        match tag.suffix() {
            "null" => Some(Self::Null),
            "bool" => Some(Self::Bool),
            "int" => Some(Self::Int),
            "float" => Some(Self::Float),
            "binary" => Some(Self::Binary),
            "merge" => Some(Self::Merge),
            _ => Some(Self::Str),
        }
    }
}

fn is_integer(text: &str) -> bool {
    let text = text.trim_prefix(['-', '+']);
    let (digits, radix) = match text.get(..2) {
        Some("0x") => (&text[2..], 16),
        Some("0o") => (&text[2..], 8),
        Some("0b") => (&text[2..], 2),
        _ => (text, 10),
    };

    digits.starts_with(|c: char| c.is_digit(radix))
        && digits.chars().all(|c| c == '_' || c.is_digit(radix))
}

fn is_float(text: &str) -> bool {
    let unsigned = text.trim_prefix(['-', '+']);
    matches!(unsigned, ".inf" | ".Inf" | ".INF")
        || matches!(text, ".nan" | ".NaN" | ".NAN")
        || (unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit())
            && unsigned.contains(|c: char| c.is_ascii_digit())
            && text.parse::<f64>().is_ok())
}

impl Node {
    /// Returns whether the node is null: `~`, `null` or empty.
    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.kind, Kind::Scalar(scalar) if scalar.tag == Tag::Null)
    }

    /// Returns the first value for `key`, or `None` if the key is missing or the node is not a
    /// mapping.
    pub(crate) fn first_value_of(&self, key: &str) -> Option<&Rc<Self>> {
        let Kind::Mapping(entries) = &self.kind else {
            return None;
        };

        let is_key = |node: &Self| node.scalar().is_some_and(|scalar| *scalar.text == key);
        entries
            .iter()
            .find(|(node, _)| is_key(node))
            .map(|(_, value)| value)
    }

    /// Returns a fingerprint of this subtree, or `None` if the subtree is too large. Formatting
    /// doesn't affect the fingerprint.
    pub(crate) fn fingerprint(&self) -> Option<YamlSubtreeFingerprint> {
        let mut hash = Sha256::new();
        let mut budget = FINGERPRINT_NODES_MAX;
        self.hash_into(&mut hash, &mut budget)?;
        Some(YamlSubtreeFingerprint(hash.finalize().into()))
    }

    fn hash_into(&self, hash: &mut Sha256, budget: &mut usize) -> Option<()> {
        // An aliased node is hashed once per alias, so limit the total work. The depth is already
        // limited.
        *budget = budget.checked_sub(1)?;

        // Each part starts with a distinct number for its kind, so that different trees can't yield
        // the same bytes.
        let mut hash_part = |kind: u8, length: usize, text: &[u8]| {
            hash.update([kind]);
            hash.update((length as u64).to_be_bytes());
            hash.update(text);
        };

        match &self.kind {
            Kind::Scalar(scalar) => {
                hash_part(0, scalar.text.len(), scalar.text.as_bytes());
                hash_part(1, 0, scalar.tag.name().as_bytes());
            }
            Kind::Sequence(items) => {
                hash_part(2, items.len(), &[]);
                for item in items {
                    item.hash_into(hash, budget)?;
                }
            }
            Kind::Mapping(entries) => {
                hash_part(3, entries.len(), &[]);
                for (key, value) in entries {
                    key.hash_into(hash, budget)?;
                    value.hash_into(hash, budget)?;
                }
            }
        }

        Some(())
    }

    /// Returns the scalar, or `None` for a sequence or mapping.
    pub(crate) fn scalar(&self) -> Option<&Scalar> {
        match &self.kind {
            Kind::Scalar(scalar) => Some(scalar),
            Kind::Sequence(_) | Kind::Mapping(_) => None,
        }
    }
}

/// The first document in a YAML file.
pub(crate) struct Document {
    pub(crate) root: Rc<Node>,
    /// Position of any trailing text outside the document, such as lines indented less than the
    /// first line, and why it is outside. This text is ignored, as in MinIO KES.
    pub(crate) ignored_from: Option<(Position, &'static str)>,
}

/// Parses the first document in `text` and ignores the rest.
///
/// # Errors
///
/// [`ConfigError::Empty`] if there is no document. [`ConfigError::Syntax`] if the document is
/// invalid YAML, is nested too deeply, or has a recursive alias.
pub(crate) fn parse_document(text: &str) -> Result<Document, ConfigError> {
    let text = text.trim_prefix('\u{feff}');
    let mut fixed_text: Option<Zeroizing<String>> = None;
    let mut bytes_left = PARSED_BYTES_MAX;

    // Each pass fixes one syntax error that MinIO KES tolerates, and then starts over.
    loop {
        let current = fixed_text.as_deref().map_or(text, String::as_str);
        let error = match first_document(current) {
            Ok(document) => return Ok(document),
            Err(DocumentError::Tree(error)) => return Err(error),
            Err(DocumentError::Parser(error)) => error,
        };

        bytes_left = bytes_left.saturating_sub(current.len());
        match lenient_yaml::fix_syntax_error(current, &error) {
            Some(text) if bytes_left > 0 => fixed_text = Some(text),
            _ => return Err(syntax_error(&error)),
        }
    }
}

/// Reason why one pass over the text has failed.
enum DocumentError {
    /// The YAML parser has rejected the text. [`lenient_yaml`] may be able to fix it.
    Parser(ScanError),
    /// The parser's events don't yield a valid tree.
    Tree(ConfigError),
}

/// Parses the first document, without fixing syntax errors.
fn first_document(text: &str) -> Result<Document, DocumentError> {
    let mut parser = Parser::new_from_str_with_options(text, libyaml_options());
    let mut builder = Builder::default();
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(DocumentError::Parser)?;
        if let Some(root) = builder.accept(event, span).map_err(DocumentError::Tree)? {
            let ignored_from = find_trailing_text(parser);
            return Ok(Document { root, ignored_from });
        }
    }

    Err(DocumentError::Tree(ConfigError::Empty))
}

/// Returns the position of any trailing text outside the document, and why it is outside. `rest`
/// yields the parser events after the root node.
fn find_trailing_text<'a>(
    mut rest: impl Iterator<Item = Result<(Event<'a>, Span), ScanError>>,
) -> Option<(Position, &'static str)> {
    const SECOND_DOCUMENT: &str =
        "a line with '---' or '...' has ended the configuration; remove that line";

    // Skip to the end of the first document.
    while !matches!(rest.next()?.ok()?, (Event::DocumentEnd { .. }, _)) {}

    rest.find_map(|event| match event {
        Err(error) if matches!(error.kind(), ErrorKind::ExpectedDocumentStart) => Some((
            position(error.marker()),
            "indented less than the beginning of the file",
        )),
        Err(error) => Some((position(error.marker()), SECOND_DOCUMENT)),
        // Ignore an implicit scalar, which the parser reports for an empty document.
        Ok((Event::Scalar { style, .. }, span))
            if !matches!(style, ScalarStyle::Plain { implicit: true, .. }) =>
        {
            Some((position(&span.start), SECOND_DOCUMENT))
        }
        Ok(_) => None,
    })
}

/// Returns parser options that imitate libyaml, because the parser of MinIO KES is a port of
/// libyaml.
fn libyaml_options() -> Options {
    options! {
        bom_inside_document_as_content: true,
        block_scalar_eof_without_line_feed: true,
        block_scalar_indent_at_least_one: true,
    }
}

/// A sequence or mapping that is still being parsed.
struct OpenCollection {
    at: Position,
    anchor: usize,
    items: Vec<Rc<Node>>,
    is_mapping: bool,
}

/// Builds a tree from parser events without recursion.
#[derive(Default)]
struct Builder {
    open: Vec<OpenCollection>,
    /// Completed nodes that have a YAML anchor, keyed by anchor ID.
    anchors: HashMap<usize, Rc<Node>>,
}

impl Builder {
    /// Processes the next event. Returns the root node once it is complete.
    fn accept(&mut self, event: Event<'_>, span: Span) -> Result<Option<Rc<Node>>, ConfigError> {
        let at = position(&span.start);
        match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => {
                // The parser reports an omitted value as `~`. Use the empty string, as in the file.
                let is_omitted = matches!(style, ScalarStyle::Plain { implicit: true, .. });
                let text = if is_omitted { "" } else { &*value };
                let explicit_tag = tag.and_then(|tag| Tag::from_explicit_tag(&tag));
                let tag = explicit_tag.unwrap_or_else(|| match style {
                    ScalarStyle::Plain { .. } => Tag::from_plain_text(text),
                    _ => Tag::Str,
                });

                let text = Zeroizing::new(text.to_string());
                let kind = Kind::Scalar(Scalar { text, tag });
                Ok(self.complete(anchor_id, Node { at, kind, depth: 0 }))
            }
            Event::Alias { anchor_id, .. } => match self.anchors.get(&anchor_id) {
                Some(node) if self.open.len() + node.depth > EXPANDED_DEPTH_MAX => Err(
                    error_at_line(at.line, "aliases exceed the maximum nesting depth"),
                ),
                Some(node) => Ok(self.add_to_parent(Rc::clone(node))),
                None => Err(error_at_line(at.line, "an anchor's value contains itself")),
            },
            Event::SequenceStart { anchor_id, .. } => self.start(at, anchor_id, false),
            Event::MappingStart { anchor_id, .. } => self.start(at, anchor_id, true),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => match self.open.pop() {
                Some(open) => Ok(self.complete(open.anchor, open.close())),
                None => Err(error_at_line(at.line, "unexpected end of a collection")),
            },
            // Ignore the events that mark stream and document boundaries.
            _ => Ok(None),
        }
    }

    fn start(
        &mut self,
        at: Position,
        anchor: usize,
        is_mapping: bool,
    ) -> Result<Option<Rc<Node>>, ConfigError> {
        if self.open.len() == DEPTH_MAX {
            return Err(error_at_line(at.line, "exceeded the maximum nesting depth"));
        }

        self.open.push(OpenCollection {
            at,
            anchor,
            items: Vec::new(),
            is_mapping,
        });
        Ok(None)
    }

    fn complete(&mut self, anchor: usize, node: Node) -> Option<Rc<Node>> {
        let node = Rc::new(node);
        // The parser uses the ID 0 for a node without an anchor.
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        self.add_to_parent(node)
    }

    /// Adds `node` to the innermost open collection. If no collection is open, returns `node` as
    /// the root.
    fn add_to_parent(&mut self, node: Rc<Node>) -> Option<Rc<Node>> {
        match self.open.last_mut() {
            Some(open) => {
                open.items.push(node);
                None
            }
            None => Some(node),
        }
    }
}

impl OpenCollection {
    fn close(self) -> Node {
        let depth = self.items.iter().map(|item| item.depth + 1).max();

        let kind = if self.is_mapping {
            let mut items = self.items.into_iter();
            let mut entries = Vec::new();
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                entries.push((key, value));
            }
            Kind::Mapping(entries)
        } else {
            Kind::Sequence(self.items)
        };

        Node {
            at: self.at,
            kind,
            depth: depth.unwrap_or(0),
        }
    }
}

fn position(marker: &Marker) -> Position {
    Position {
        line: marker.line(),
        column: marker.col(),
    }
}

fn error_at_line(line: usize, problem: &str) -> ConfigError {
    ConfigError::Syntax {
        line,
        problem: problem.to_owned(),
    }
}

/// Converts a parser error to the wording of MinIO KES.
fn syntax_error(error: &ScanError) -> ConfigError {
    let info = error.info();
    let text = match info.split_once(", ") {
        Some((context, text)) if context.starts_with("while ") => text,
        _ => &info,
    };

    let text = if text.starts_with("tab") {
        "found a tab character that violates indentation"
    } else {
        text
    };
    error_at_line(error.marker().line(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_document(text: &str) -> Result<Rc<Node>, ConfigError> {
        super::parse_document(text).map(|document| document.root)
    }

    fn error(text: &str) -> String {
        parse_document(text).err().expect(text).to_string()
    }

    #[test]
    fn scalars_keep_text_type_and_line() {
        let root = parse_document("a: 0123\nb: 'x'\nc:\nd: |\n  text\n").expect("YAML");
        let Kind::Mapping(entries) = &root.kind else {
            panic!("a mapping");
        };
        let scalars: Vec<_> = entries
            .iter()
            .map(|(_, value)| {
                let scalar = value.scalar().expect("a scalar");
                (scalar.text.as_str(), scalar.tag, value.at.line)
            })
            .collect();
        assert_eq!(scalars[0], ("0123", Tag::Int, 1));
        assert_eq!(scalars[1], ("x", Tag::Str, 2));
        assert_eq!((scalars[2].0, scalars[2].1), ("", Tag::Null));
        assert_eq!((scalars[3].0, scalars[3].1), ("text\n", Tag::Str));
    }

    #[test]
    fn plain_scalars_have_types() {
        let table = [
            ("null", Tag::Null),
            ("True", Tag::Bool),
            ("yes", Tag::Str),
            ("-12", Tag::Int),
            ("0x1F", Tag::Int),
            ("1_000", Tag::Int),
            ("1.5", Tag::Float),
            ("1e3", Tag::Float),
            (".inf", Tag::Float),
            ("inf", Tag::Str),
            ("1h", Tag::Str),
            (".", Tag::Str),
            ("+5m", Tag::Str),
        ];
        for (text, tag) in table {
            assert_eq!(Tag::from_plain_text(text), tag, "{text}");
        }
    }

    /// Each test case has a non-standard document that MinIO KES accepts, and its equivalent in
    /// standard YAML.
    #[test]
    fn non_standard_yaml_that_minio_kes_accepts_is_parsed() {
        let table = [
            ("a:\tb", "a: b"),
            ("a:\t\t5", "a: 5"),
            ("\"a\":\tb", "a: b"),
            ("a: {b:\tc}", "a: {b: c}"),
            ("a:\n  b:\tc", "a: {b: c}"),
            ("a:\n  b: {\n    c: d\n}", "a: {b: {c: d}}"),
            ("a:\n  b: [\n      c\n ]", "a: {b: [c]}"),
            ("a: [\nb,\nc\n]", "a: [b, c]"),
            ("a:\n  - [\n    b\n]", "a: [[b]]"),
            (
                "a:\n  b: {c: [\n  d\n ], e: {\nf: g}}",
                "a: {b: {c: [d], e: {f: g}}}",
            ),
            (
                "a: {\n\tb: c,\n\t\"d\": [\n\t\t\"e\"\n\t]\n}",
                "a: {b: c, \"d\": [\"e\"]}",
            ),
            ("a: [b,#c\n  d]#e", "a: [b, d]"),
            ("a: \"b\"#c", "a: \"b\""),
            ("a: 'b'#c", "a: 'b'"),
            ("a: |#c\n  b\n", "a: |\n  b\n"),
            ("a: |\n  b", "a: \"b\""),
            ("a: \"b\nc\"", "a: \"b c\""),
            ("a:\n  b: \"c\\\nd\"", "a: {b: \"cd\"}"),
            ("a: 'b\nc\n'", "a: 'b c '"),
            ("a: \"b\n\tc\"", "a: \"b c\""),
            ("a: \"it\\'s \\\\\\'\"", "a: \"it's \\\\'\""),
            ("a: b\u{feff}c", "a: \"b\u{feff}c\""),
        ];

        for (lenient, strict) in table {
            let fingerprint =
                |text| parse_document(text).map(|root| root.fingerprint().expect("small"));
            let (lenient_fingerprint, strict_fingerprint) =
                (fingerprint(lenient), fingerprint(strict));
            assert_eq!(
                lenient_fingerprint.expect(lenient),
                strict_fingerprint.expect(strict)
            );
        }
    }

    /// Fixing the tolerated syntax errors must not hide other errors, which MinIO KES rejects too.
    #[test]
    fn other_syntax_errors_are_still_rejected() {
        assert_eq!(
            error("a: \"b\"#c\nd: {\n\te: f}\ng:\n\th: i"),
            "yaml: line 5: found a tab character that violates indentation"
        );
        assert_eq!(
            error("a: \"\\q\"\nb: \"it\\'s\""),
            "yaml: line 1: found unknown escape character"
        );
    }

    /// The control character U+0092 results from misreading a Windows-1252 apostrophe.
    #[test]
    fn a_control_character_is_reported_with_its_line() {
        let message = error("a: b\n# don\u{92}t\nc: d");
        assert!(message.starts_with("yaml: line 2: "), "{message}");
        assert!(message.contains("character"), "{message}");
    }

    #[test]
    fn trailing_text_after_a_fixed_document_is_detected() {
        let document = super::parse_document("  a: \"b\"#c\nd: e").expect("YAML");
        assert_eq!(document.ignored_from.map(|(at, _)| at.line), Some(2));
    }

    #[test]
    fn the_number_of_syntax_fixes_is_bounded() {
        let text = format!("a: [{}]", "\"b\"#c\n,".repeat(100_000));
        assert!(error(&text).starts_with("yaml: line "));
    }

    #[test]
    fn a_chain_of_aliases_does_not_overflow_the_stack() {
        // The list ends with the deepest value, so that dropping it drops the whole chain.
        let chain = |length: usize| {
            let links = (1..length).map(|link| format!("- &a{link} {{b: *a{}}}\n", link - 1));
            format!("- &a0 x\n{}", links.collect::<String>())
        };

        assert_eq!(
            error(&chain(60_000)),
            "yaml: line 1001: aliases exceed the maximum nesting depth"
        );

        let longest = parse_document(&chain(1000)).expect("YAML");
        let Kind::Sequence(links) = &longest.kind else {
            panic!("a sequence");
        };
        assert!(links[999].fingerprint().is_some());
    }

    #[test]
    fn only_the_first_document_is_parsed() {
        let root = parse_document("a: 1\n---\n\t@ ]broken: [\n").expect("YAML");
        assert!(matches!(&root.kind, Kind::Mapping(entries) if entries.len() == 1));
        assert!(parse_document("---\n").expect("YAML").is_null());
        assert!(parse_document("\u{feff}~").expect("YAML").is_null());
    }

    #[test]
    fn invalid_yaml_is_reported() {
        assert_eq!(
            error(""),
            "EOF: the configuration file is empty, or has only comments"
        );
        assert_eq!(
            error("# only a comment\n"),
            "EOF: the configuration file is empty, or has only comments"
        );
        assert_eq!(
            error("admin:\n\tidentity: x\n"),
            "yaml: line 2: found a tab character that violates indentation"
        );
        assert_eq!(
            error("a: &x [*x]"),
            "yaml: line 1: an anchor's value contains itself"
        );
        assert!(error("a: *x").starts_with("yaml: line 1: "));
        let deep = format!("{}{}", "[".repeat(70), "]".repeat(70));
        assert_eq!(
            error(&deep),
            "yaml: line 1: exceeded the maximum nesting depth"
        );
    }
}

//! Renders the OpenAPI description as the page `reference/http-api.md` of the manual.

use std::collections::BTreeSet;

use serde_json::Value;

use super::GENERATED_NOTICE;
use super::openapi::{JSON_LINES, SCHEMAS, entries, operations, resolve};

/// A page that is being written.
struct Page<'a> {
    description: &'a Value,
    paragraphs: Vec<String>,
    /// Names of the schemas that fields link to. The last section describes them.
    linked: BTreeSet<&'a str>,
}

pub(super) fn render(description: &Value) -> String {
    let mut page = Page {
        description,
        paragraphs: Vec::new(),
        linked: BTreeSet::new(),
    };

    page.add(format!("{GENERATED_NOTICE}\n# HTTP API"));
    page.add(text(&description["info"]["description"]));
    page.add(
        "The manual has examples in [curl](../guide/access.md) and \
         [Python](../use/applications.md). To generate a client, use the \
         OpenAPI 3.1 description `proto/openapi/kes.json` of the repository.",
    );

    let (tags, all) = (items(&description["tags"]), operations(description));
    let of_tag = |tag: &Value| {
        let name = tag["name"].clone();
        all.iter()
            .filter(move |(_, _, operation)| operation["tags"][0] == name)
    };
    let index = tags.iter().map(|tag| {
        let routes = of_tag(tag)
            .map(|(_, _, operation)| link(text(&operation["summary"])))
            .collect::<Vec<_>>();
        [link(text(&tag["name"])), routes.join(" · ")]
    });
    page.table(["group", "routes"], index);

    page.add("## Errors");
    page.add(
        "Success is always status 200. An error has the body `{\"message\": \"…\"}`. The routes below name only their \
         own causes.",
    );
    let rows = entries(&description["components"]["responses"])
        .filter(|(code, _)| *code != "Other")
        .map(|(code, error)| [code, text(&error["description"])].map(String::from));
    page.table(["status", "meaning"], rows);

    for tag in tags {
        page.add(format!("## {}", text(&tag["name"])));
        page.add(text(&tag["description"]));
        for (path, method, operation) in of_tag(tag) {
            page.route(path, method, operation);
        }
    }
    page.objects();
    page.paragraphs.join("\n\n") + "\n"
}

impl<'a> Page<'a> {
    fn add(&mut self, paragraph: impl Into<String>) {
        self.paragraphs
            .extend(Some(paragraph.into()).filter(|text| !text.is_empty()));
    }

    /// Adds a table, unless it has no rows.
    fn table<const N: usize>(
        &mut self,
        head: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) {
        let rows = rows
            .into_iter()
            .map(|row| format!("\n| {} |", row.join(" | ")))
            .collect::<String>();
        if !rows.is_empty() {
            self.add(format!(
                "| {} |\n|{}{rows}",
                head.join(" | "),
                "---|".repeat(N)
            ));
        }
    }

    fn route(&mut self, path: &str, method: &str, operation: &'a Value) {
        self.add(format!("### {}", text(&operation["summary"])));
        self.add(format!("```text\n{method} {path}\n```"));
        self.add(text(&operation["description"]));
        self.add(conditions(operation));
        for parameter in items(&operation["parameters"]) {
            let (name, meaning) = (text(&parameter["name"]), text(&parameter["description"]));
            if parameter["in"] == "query" {
                self.add(format!("`?{name}`: {meaning}"));
            } else if !meaning.starts_with("Name of") {
                self.add(format!("`{{{name}}}`: {meaning}"));
            }
        }

        let (request, response) = (&operation["requestBody"], &operation["responses"]["200"]);
        let mut examples = Vec::new();
        for (role, body) in [("request", request), ("response", response)] {
            for (media_type, content) in entries(&body["content"]) {
                let schema = resolve(self.description, &content["schema"]);
                if media_type == JSON_LINES {
                    self.add(
                        "The response is an endless stream with one JSON object in each line.",
                    );
                }
                match text(&schema["type"]) {
                    "object" => self.fields(&format!("{role} field"), schema),
                    "array" => {
                        self.add(format!("The {role} is an array of objects."));
                        self.fields("field", resolve(self.description, &schema["items"]));
                    }
                    _ => self.add(format!("The {role} has the type `{media_type}`.")),
                }
                examples.extend(schema["examples"].get(0).map(|body| (role, body)));
            }
        }

        if let [_, _] = examples[..] {
            let lines = examples
                .iter()
                .map(|(role, body)| format!("// {role}\n{body:#}\n"))
                .collect::<String>();
            self.add(format!("```jsonc\n{lines}```"));
        }

        let errors = entries(&operation["responses"])
            .filter_map(|(code, error)| Some([code, error["x-cause"].as_str()?].map(String::from)));
        self.table(["error", "cause"], errors);
    }

    /// Adds a table of the fields of an object, the required ones first.
    fn fields(&mut self, heading: &str, schema: &'a Value) {
        let is_optional =
            |name: &str| !items(&schema["required"]).iter().any(|other| other == name);
        let mut fields = entries(&schema["properties"]).collect::<Vec<_>>();
        fields.sort_by_key(|(name, _)| is_optional(name));
        let rows = fields
            .into_iter()
            .map(|(name, field)| {
                let is_nullable = field["anyOf"].is_array() || field["type"].is_array();
                let absence = match (is_optional(name), is_nullable) {
                    (true, _) => ", optional",
                    (false, true) => " or null",
                    (false, false) => "",
                };
                let kind = self.type_of(field) + absence;
                [
                    format!("`{name}`"),
                    kind,
                    text(&field["description"]).to_owned(),
                ]
            })
            .collect::<Vec<_>>();
        self.table([heading, "type", "meaning"], rows);
    }

    fn type_of(&mut self, schema: &'a Value) -> String {
        if let Some(name) = text(&schema["$ref"]).strip_prefix(SCHEMAS) {
            self.linked.insert(name);
            return link(name);
        }
        if let Some(first) = schema["anyOf"].get(0) {
            return self.type_of(first);
        }
        let values = &schema["additionalProperties"];
        match text(schema["type"].get(0).unwrap_or(&schema["type"])) {
            "array" => format!("array of {}", self.type_of(&schema["items"])),
            "object" if values.is_object() => format!("map to {}", self.type_of(values)),
            _ if schema["format"] == "byte" => "base64".to_owned(),
            kind => kind.to_owned(),
        }
    }

    /// Adds the section with the schemas that fields link to.
    fn objects(&mut self) {
        self.add("## Types of fields");
        let mut described = BTreeSet::new();
        while let Some(&name) = self.linked.difference(&described).next() {
            described.insert(name);
            let schema = &self.description["components"]["schemas"][name];
            self.add(format!("### {name}"));
            self.add(text(&schema["description"]));
            self.fields("field", schema);
            let rows = items(&schema["enum"])
                .iter()
                .zip(items(&schema["x-enum-descriptions"]))
                .map(|(value, meaning)| [format!("`{}`", text(value)), text(meaning).to_owned()]);
            self.table(["value", "meaning"], rows);
        }
    }
}

/// Returns the line that says who may call a route, and within which limits.
fn conditions(operation: &Value) -> String {
    let mut parts = vec![match text(&operation["x-access"]) {
        "policy" => format!("Policy path `{}`", text(&operation["x-policy-path"])),
        "admin" => "Admins only".to_owned(),
        "configured-admin" => "Configured admin only".to_owned(),
        _ => "Needs no policy".to_owned(),
    }];

    if operation["x-may-skip-auth"] == true {
        parts.push("`skip_auth` can open it".to_owned());
    }
    if operation["x-cluster-only"] == true {
        parts.push("cluster only".to_owned());
    }
    if operation["x-max-body-bytes"] != 0 {
        parts.push(format!(
            "body up to {} bytes",
            operation["x-max-body-bytes"]
        ));
    }
    parts.push(match &operation["x-timeout-seconds"] {
        seconds if seconds == 0 => "no timeout".to_owned(),
        seconds => format!("timeout {seconds} s"),
    });

    parts.join(" · ")
}

/// Returns a link to a heading of the page.
fn link(heading: &str) -> String {
    format!("[{heading}](#{})", heading.to_lowercase().replace(' ', "-"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

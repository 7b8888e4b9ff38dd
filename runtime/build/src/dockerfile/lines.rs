//! Splits a Dockerfile into logical lines, handling parser directives, comments, continuations and here-documents.
//!
//! Source: Dockerfile reference, "Format", "Parser directives", "Here-Documents".

use super::words::{split, unquoted};
use crate::error::{Error, Result, SourceLine};
use skiff_context::text::decode;

/// Maximum Dockerfile size. Larger data belongs in a context file.
pub const FILE_BYTES_MAX: usize = 4 << 20;
/// Each instruction adds a history entry, and an image has at most 127 layers.
pub const INSTRUCTIONS_MAX: usize = 10_000;

/// The text of one instruction, joined into one line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Line {
    /// The line at which it starts.
    pub place: SourceLine,
    /// The text without continuation characters and interleaved comments.
    pub text: String,
    /// The here-documents that follow it.
    pub documents: Vec<HereDocument>,
}

/// A here-document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HereDocument {
    /// The delimiter, which is also the name of the resulting file.
    pub name: String,
    /// Variables are expanded, because the delimiter was unquoted.
    pub expand: bool,
    /// Leading tabs are stripped (`<<-`).
    pub tabs_stripped: bool,
    /// The content, including the final newline.
    pub text: String,
}

/// A file's logical lines and its escape character.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lines {
    /// `\`, or `` ` `` by the directive `escape`.
    pub escape: char,
    /// The lines in file order.
    pub lines: Vec<Line>,
}

/// Reads a Dockerfile. `file`: its name, for errors.
pub fn read(file: &str, bytes: &[u8]) -> Result<Lines> {
    if bytes.len() > FILE_BYTES_MAX {
        let message = format!("{file} has {} bytes, more than the {FILE_BYTES_MAX} that are read", bytes.len());
        return Err(Error::new(format!("{message}: put data into files of the context and COPY them")));
    }

    let (text, has_invalid_bytes) = decode(file, bytes)?;
    let rows = text.split('\n').map(|row| row.trim_end_matches('\r')).collect();
    let mut reader = Reader { file, rows, position: 0, escape: '\\' };
    reader.read_directives()?;

    let mut lines = Vec::new();
    while let Some(line) = reader.next()? {
        if lines.len() == INSTRUCTIONS_MAX {
            let message = format!("it has more than {INSTRUCTIONS_MAX} instructions, which no image could hold");
            return Err(Error::new(message).at(&line.place));
        }
        let is_invalid_utf8 = |text: &String| has_invalid_bytes && text.contains(char::REPLACEMENT_CHARACTER);
        if is_invalid_utf8(&line.text) || line.documents.iter().any(|document| is_invalid_utf8(&document.text)) {
            return Err(Error::new("this instruction is not UTF-8; save the file as UTF-8").at(&line.place));
        }
        lines.push(line);
    }

    Ok(Lines { escape: reader.escape, lines })
}

struct Reader<'a> {
    file: &'a str,
    rows: Vec<&'a str>,
    position: usize,
    escape: char,
}

impl<'a> Reader<'a> {
    fn row(&self) -> Option<&'a str> {
        self.rows.get(self.position).copied()
    }

    fn source_line(&self, index: usize) -> SourceLine {
        let text = self.rows.get(index).map_or("", |row| row.trim());
        SourceLine { file: self.file.to_owned(), line: index + 1, text: text.to_owned() }
    }

    /// Parses the directives, which end at the first line that is not one.
    fn read_directives(&mut self) -> Result<()> {
        let mut seen: Vec<String> = Vec::new();
        while let Some((name, value)) = self.row().and_then(directive) {
            let fail = |message: String| Err(Error::new(message).at(&self.source_line(self.position)));
            if !["syntax", "escape", "check"].contains(&name.as_str()) {
                return Ok(());
            }
            if seen.contains(&name) {
                return fail(format!("the directive {name} is already set; remove one of them"));
            }

            match (name.as_str(), value) {
                ("escape", "\\") => {}
                ("escape", "`") => self.escape = '`',
                ("escape", _) => return fail(format!("{value:?} cannot escape: it must be \\ or `")),
                ("syntax", _) if !is_supported_syntax(value) => {
                    return fail(format!("the syntax {value} is not supported; only docker/dockerfile:1 is"));
                }
                // `check` configures lint rules, which are not implemented.
                _ => {}
            }
            seen.push(name);
            self.position += 1;
        }

        Ok(())
    }

    fn next(&mut self) -> Result<Option<Line>> {
        while self.row().is_some_and(|row| row.trim().is_empty() || is_comment(row)) {
            self.position += 1;
        }

        let Some(row) = self.row() else { return Ok(None) };
        let place = self.source_line(self.position);
        self.position += 1;

        let (mut text, mut is_continued) = self.strip_continuation(row.trim_start());
        while is_continued && let Some(row) = self.row() {
            self.position += 1;
            // Docker accepts empty continuation lines with a warning.
            if is_comment(row) || row.trim().is_empty() {
                continue;
            }
            let (part, continues) = self.strip_continuation(row);
            text.push_str(&part);
            is_continued = continues;
        }

        let mut documents = Vec::new();
        if takes_documents(&text) {
            text = self.join_markers(text);
            documents = find_here_documents(&text, self.escape);
        }
        for document in &mut documents {
            self.read_document_body(document, &place)?;
        }

        Ok(Some(Line { place, text, documents }))
    }

    /// Rewrites `<< NAME` as `<<NAME` if a later line ends that document. Otherwise it may be a shift, as in `1 << n`.
    fn join_markers(&self, mut text: String) -> String {
        for pair in split(&text, self.escape).windows(2).filter(|pair| pair[0].ends_with("<<") || pair[0] == "<<-") {
            let name = unquoted(&pair[1]);
            if self.rows[self.position..].iter().any(|row| row.trim() == name) {
                text = text.replacen(&pair.join(" "), &pair.concat(), 1);
            }
        }
        text
    }

    /// Strips a continuation character and returns whether there was one.
    fn strip_continuation(&self, row: &str) -> (String, bool) {
        let trimmed = row.trim_end_matches([' ', '\t']);
        match trimmed.strip_suffix(self.escape) {
            // A doubled escape character is a literal one.
            Some(rest) if !rest.ends_with(self.escape) => (rest.to_owned(), true),
            _ => (row.to_owned(), false),
        }
    }

    fn read_document_body(&mut self, document: &mut HereDocument, place: &SourceLine) -> Result<()> {
        while let Some(row) = self.rows.get(self.position) {
            self.position += 1;
            let row = if document.tabs_stripped { row.trim_start_matches('\t') } else { row };
            if row.trim_end() == document.name {
                return Ok(());
            }
            document.text.push_str(row);
            document.text.push('\n');
        }
        Err(Error::new(format!("the here-document {0} does not end: write {0} on a line of its own", document.name))
            .at(place))
    }
}

/// `# name=value`.
fn directive(row: &str) -> Option<(String, &str)> {
    let (name, value) = row.trim_start().strip_prefix('#')?.split_once('=')?;
    let name = name.trim();
    let is_word = name.starts_with(|character: char| character.is_ascii_alphabetic())
        && name.chars().all(|character| character.is_ascii_alphanumeric());
    (is_word && !value.trim().is_empty()).then(|| (name.to_ascii_lowercase(), value.trim()))
}

/// Whether this is Docker's version 1 syntax. Unsupported newer features are rejected where they are used.
fn is_supported_syntax(value: &str) -> bool {
    // Any registry may mirror it.
    let image = value.split('@').next().unwrap_or_default();
    let Some((owner, name)) = image.rsplit_once('/') else { return false };
    let (name, tag) = name.split_once(':').unwrap_or((name, "1"));
    let channels = ["1", "latest", "labs", "master", "experimental"];
    (owner == "docker" || owner.ends_with("/docker"))
        && ["dockerfile", "dockerfile-upstream"].contains(&name)
        && channels.contains(&tag.split(['.', '-']).next().unwrap_or_default())
}

fn is_comment(row: &str) -> bool {
    row.trim_start().starts_with('#')
}

fn takes_documents(text: &str) -> bool {
    let mut words = text.split_whitespace().map(str::to_ascii_uppercase);
    let first = words.next().unwrap_or_default();
    let word = if first == "ONBUILD" { words.next().unwrap_or_default() } else { first };
    ["RUN", "COPY", "ADD"].contains(&word.as_str()) && text.contains("<<")
}

/// Finds here-document markers: `<<NAME`, `<<-NAME`, `<<"NAME"` and `3<<NAME`.
fn find_here_documents(text: &str, escape: char) -> Vec<HereDocument> {
    let document = |word: String| {
        let (_, rest) = word
            .trim_start_matches(|character: char| character.is_ascii_digit())
            .split_once("<<")
            .filter(|(before, _)| before.is_empty())?;
        let (tabs_stripped, quoted) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
        let name: String = quoted.chars().filter(|character| !['"', '\'', escape].contains(character)).collect();
        let is_name = !name.is_empty() && !quoted.contains('<');
        is_name.then(|| HereDocument { expand: name == quoted, name, tabs_stripped, text: String::new() })
    };
    split(text, escape).into_iter().filter_map(document).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(file: &str) -> std::result::Result<Vec<String>, String> {
        let lines = read("f", file.as_bytes()).map_err(|error| error.message)?;
        Ok(lines.lines.into_iter().map(|line| line.text).collect())
    }

    #[test]
    fn joins_lines_and_strips_comments() {
        let check = |file: &str, expected: &[&str]| assert_eq!(texts(file).unwrap(), expected, "{file:?}");
        check("FROM a\n\n  # x\n  RUN b  \r\n", &["FROM a", "RUN b  "]);
        check("RUN echo a \\\n# comment\n  b", &["RUN echo a   b"]);
        check("RUN a \\  \n\n   \\\n b\nRUN c", &["RUN a     b", "RUN c"]);
        check("RUN a \\\\\nRUN b", &["RUN a \\\\", "RUN b"]);
        check("\u{feff}FROM a \\", &["FROM a "]);
        check("# escape=`\nCOPY a c:\\\nRUN b `\n c", &["COPY a c:\\", "RUN b  c"]);

        // No directive can follow a comment.
        check("# about\n# escape=`\nRUN a `\nRUN b", &["RUN a `", "RUN b"]);
        check("# unknown=1\n# escape=`\nRUN a `\nRUN b", &["RUN a `", "RUN b"]);
        check("", &[]);
    }

    #[test]
    fn reads_files_as_editors_save_them() {
        let utf16: Vec<u8> = "\u{feff}FROM a\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [&utf16[..], b"# Gr\xfc\xdfe\nFROM a\n", b"# x\rFROM a\r"] {
            assert_eq!(read("f", bytes).unwrap().lines[0].text, "FROM a");
        }
        assert!(read("f", b"COPY <<E /\n# \xfc\nE\n").is_err(), "the content of a file must not change");
    }

    #[test]
    fn validates_parser_directives() {
        for (file, expected) in [
            ("# syntax=docker/dockerfile:1\n#  eScApe = \\\nFROM a", ""),
            ("# syntax = docker.io/docker/dockerfile:1.7-labs@sha256:12\n# check=skip=all", ""),
            ("# syntax=mirror.example:5000/docker/dockerfile:experimental", ""),
            ("# syntax=example.com/other:1", "is not supported"),
            ("# syntax=docker/dockerfile:2", "is not supported"),
            ("# escape=x", "cannot escape"),
            ("# escape=\\\n# escape=\\", "already"),
        ] {
            let message = texts(file).err().unwrap_or_default();
            assert!(
                if expected.is_empty() { message.is_empty() } else { message.contains(expected) },
                "{file:?}: {message}"
            );
        }
    }

    #[test]
    fn parses_here_documents() {
        let check = |file: &str, expected: &[(&str, bool, &str)]| {
            let lines = read("f", file.as_bytes()).unwrap().lines;
            let documents: Vec<_> = lines[0]
                .documents
                .iter()
                .map(|document| (document.name.as_str(), document.expand, document.text.as_str()))
                .collect();
            assert_eq!(documents, expected, "{file:?}");
            assert_eq!(lines.len(), 2, "{file:?}");
        };

        check("RUN <<EOF\n a\n# b\n\nEOF\nRUN x", &[("EOF", true, " a\n# b\n\n")]);
        check("RUN cat <<-'E' | tr a b\n\ta\n\tE\nRUN x", &[("E", false, "a\n")]);
        check("COPY <<a <<\"b\" /x/\n1\na\n2\nb\nRUN x", &[("a", true, "1\n"), ("b", false, "2\n")]);
        check("ONBUILD RUN 3<<EOF cat\nEOF\nRUN x", &[("EOF", true, "")]);
        check("RUN echo $((1<<2)) <<<word 'a <<b'\nRUN x", &[]);
        check("RUN <<E\r\na\r\nE \r\nRUN x\r\n", &[("E", true, "a\n")]);
        check("RUN cat << 'E' >x\na\nE\nRUN x", &[("E", false, "a\n")]);
        check("RUN echo $(( 1 << n ))\nRUN x", &[]);
        check("LABEL a=<<EOF\nRUN x", &[]);

        assert!(texts("RUN <<EOF\na").err().is_some_and(|message| message.contains("does not end")));
    }

    #[test]
    fn reports_exceeded_limits() {
        let check = |file: Vec<u8>, expected: &str| {
            let message = read("f", &file).err().map(|error| error.message).unwrap_or_default();
            assert!(message.contains(expected), "{message}");
        };

        check(vec![b'#'; 10 << 20], "more than the 4194304");
        check("ENV a=b\n".repeat(100_000).into_bytes(), "more than 10000 instructions");
        check(b"FROM a\xff".to_vec(), "this instruction is not UTF-8");
    }
}

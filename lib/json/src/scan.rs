//! Validates compact JSON in one pass and records where each object ends, so that a reader can skip objects.

use serde_json::Number;
use std::borrow::Cow;

/// The deepest nesting that `serde_json` reads.
const DEPTH_MAX: usize = 127;

/// Valid JSON without whitespace.
pub(crate) struct Document {
    text: Box<str>,
    /// The objects that have members, in the order in which they begin.
    objects: Vec<Extent>,
    /// The deepest nesting of arrays and objects.
    pub depth: usize,
}

#[derive(Clone, Copy, Default)]
struct Extent {
    start: u32,
    end: u32,
    /// The first object that begins after `end`.
    next: u32,
    /// The number of members.
    len: u32,
}

impl Document {
    /// Returns `None` for text that is invalid, has whitespace or is nested too deeply.
    pub fn scan(bytes: &[u8]) -> Option<Document> {
        u32::try_from(bytes.len()).ok()?;
        let text = std::str::from_utf8(bytes).ok()?;
        let mut scanner = Scanner { text, objects: Vec::with_capacity((bytes.len() / 48).min(256)), depth: 0 };
        let end = scanner.value(0, 1)?;
        (end == text.len()).then(|| Document { text: text.into(), objects: scanner.objects, depth: scanner.depth })
    }

    pub fn text_of(&self, object: u32) -> &str {
        let Extent { start, end, .. } = self.objects[object as usize];
        &self.text[start as usize..end as usize]
    }

    pub fn len_of(&self, object: u32) -> usize {
        self.objects[object as usize].len as usize
    }

    pub fn root(&self) -> Tokens<'_> {
        Tokens { document: self, offset: 0, object: 0 }
    }

    /// The keys and values of an object, followed by [`Token::End`].
    pub fn inside(&self, object: u32) -> Tokens<'_> {
        Tokens { document: self, offset: self.objects[object as usize].start as usize + 1, object: object + 1 }
    }
}

/// Each method takes the offset at which something begins, and returns the offset after it.
struct Scanner<'t> {
    text: &'t str,
    objects: Vec<Extent>,
    depth: usize,
}

impl Scanner<'_> {
    fn byte(&self, offset: usize) -> Option<u8> {
        self.text.as_bytes().get(offset).copied()
    }

    fn value(&mut self, offset: usize, depth: usize) -> Option<usize> {
        let word = |word: &str| self.text[offset..].starts_with(word).then_some(offset + word.len());
        match self.byte(offset)? {
            b'"' => Some(string_end(self.text, offset)?.0),
            open @ (b'{' | b'[') => {
                self.depth = self.depth.max(depth);
                match (open, self.byte(offset + 1)?) {
                    _ if depth > DEPTH_MAX => None,
                    (b'{', b'}') | (b'[', b']') => Some(offset + 2),
                    (b'{', _) => self.object(offset, depth),
                    _ => self.array(offset, depth),
                }
            }
            b't' => word("true"),
            b'f' => word("false"),
            b'n' => word("null"),
            _ => Some(number(self.text, offset)?.1),
        }
    }

    fn object(&mut self, start: usize, depth: usize) -> Option<usize> {
        let slot = self.objects.len();
        let mut offset = start;
        let mut len = 1;
        self.objects.push(Extent::default());

        loop {
            (self.byte(offset + 1)? == b'"').then_some(())?;
            offset = string_end(self.text, offset + 1)?.0;
            (self.byte(offset)? == b':').then_some(())?;
            offset = self.value(offset + 1, depth + 1)?;
            match self.byte(offset)? {
                b',' => len += 1,
                b'}' => break,
                _ => return None,
            }
        }

        self.objects[slot] =
            Extent { start: start as u32, end: offset as u32 + 1, next: self.objects.len() as u32, len };
        Some(offset + 1)
    }

    fn array(&mut self, mut offset: usize, depth: usize) -> Option<usize> {
        loop {
            offset = self.value(offset + 1, depth + 1)?;
            match self.byte(offset)? {
                b',' => {}
                b']' => return Some(offset + 1),
                _ => return None,
            }
        }
    }
}

/// The length of the longest prefix without a quote, a backslash or a control character.
#[inline]
pub(crate) fn plain_len(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Sets the high bit of the first byte that is below `limit`. Later bytes may be marked wrongly.
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES << 7);

    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let marks = below(word, 0x20) | below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5c), 1);
        if marks != 0 {
            return index * 8 + marks.trailing_zeros() as usize / 8;
        }
    }

    words.len() * 8 + rest.iter().take_while(|byte| !matches!(byte, ..0x20 | b'"' | b'\\')).count()
}

/// The offset after a valid string, and whether it has escapes.
#[inline]
fn string_end(text: &str, start: usize) -> Option<(usize, bool)> {
    let bytes = text.as_bytes();
    let mut offset = start + 1;
    let mut is_escaped = false;
    let mut has_code_points = false;

    loop {
        offset += plain_len(&bytes[offset..]);
        match (bytes.get(offset)?, bytes.get(offset + 1)) {
            (b'"', _) => break,
            (b'\\', Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't')) => {}
            (b'\\', Some(b'u')) => has_code_points = true,
            _ => return None,
        }
        is_escaped = true;
        offset += 2;
    }

    (!has_code_points || unescape(&text[start..=offset]).is_some()).then_some((offset + 1, is_escaped))
}

fn unescape(quoted: &str) -> Option<String> {
    serde_json::from_str(quoted).ok()
}

/// A number and the offset after it.
fn number(text: &str, offset: usize) -> Option<(Number, usize)> {
    let len = text[offset..].bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'));
    let end = offset + len.count();
    Some((text[offset..end].parse().ok()?, end))
}

pub(crate) enum Token<'d> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'d, str>),
    /// Its items and [`Token::End`] follow.
    Array,
    EmptyObject,
    /// The number of an object in the document. Its members are skipped.
    Object(u32),
    End,
}

/// A cursor in a document.
pub(crate) struct Tokens<'d> {
    document: &'d Document,
    offset: usize,
    /// The first object that begins at or after the cursor.
    object: u32,
}

impl<'d> Tokens<'d> {
    pub fn read(&mut self) -> Token<'d> {
        const SCANNED: &str = "the document was validated";
        let text = &*self.document.text;
        let offset = self.offset + usize::from(matches!(text.as_bytes()[self.offset], b',' | b':'));

        let (token, end) = match text.as_bytes()[offset] {
            b'"' => match string_end(text, offset).expect(SCANNED) {
                (end, false) => (Token::Text(text[offset + 1..end - 1].into()), end),
                (end, true) => (Token::Text(unescape(&text[offset..end]).expect(SCANNED).into()), end),
            },
            b'{' if text.as_bytes()[offset + 1] == b'}' => (Token::EmptyObject, offset + 2),
            b'{' => {
                let Extent { end, next, .. } = self.document.objects[self.object as usize];
                let object = std::mem::replace(&mut self.object, next);
                (Token::Object(object), end as usize)
            }
            b'[' => (Token::Array, offset + 1),
            b']' | b'}' => (Token::End, offset + 1),
            b't' => (Token::Bool(true), offset + 4),
            b'f' => (Token::Bool(false), offset + 5),
            b'n' => (Token::Null, offset + 4),
            _ => number(text, offset).map(|(number, end)| (Token::Number(number), end)).expect(SCANNED),
        };

        self.offset = end;
        token
    }
}

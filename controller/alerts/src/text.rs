//! The text of a message for people, in which no part can mention, link or format.
//!
//! Tenants choose names, and their containers' output can be evidence. No switch of the receivers helps: Mattermost
//! always renders Markdown, and all clients link bare host names. So the characters that carry a meaning are replaced,
//! visibly, as in `shop(.)example(.)com`.

use skiff_health::{Kind, Problem, Severity};
use skiff_routes::alerts::{Message, Status, truncated};
use std::collections::BTreeSet;

/// Discord takes 2,000 characters, ntfy 4,096 bytes, and Slack splits a text at about 4,000 characters.
const BYTES_MAX: usize = 1900;
const SUMMARY_BYTES_MAX: usize = 250;
const DETAIL_BYTES_MAX: usize = 200;
const NEXT_STEP_BYTES_MAX: usize = 450;
const EVIDENCE_LINES_MAX: usize = 3;
const CONSEQUENCES_MAX: usize = 8;
/// Reserved for the count of further problems and the server's name.
const FOOTER_BYTES: usize = 160;

/// One line of text that is inert in Markdown, Slack's mrkdwn and HTML, and that no client takes for an address.
pub fn defused(text: &str) -> String {
    let words = text.split(|character: char| character.is_whitespace() || is_invisible(character));
    words.filter(|word| !word.is_empty()).map(defused_word).collect::<Vec<_>>().join(" ")
}

fn is_invisible(character: char) -> bool {
    let is_formatting = matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}');
    character.is_control() || is_formatting || matches!(character, '\u{2060}'..='\u{206f}' | '\u{feff}')
}

fn defused_word(word: &str) -> String {
    let is_dot = |character: char| matches!(character, '.' | '。' | '．' | '｡');
    let may_be_address = word.matches(is_dot).count() >= 3;
    let mut defused = String::with_capacity(word.len());
    let mut previous = ' ';
    let mut characters = word.chars().peekable();

    while let Some(character) = characters.next() {
        let next = characters.peek().copied().unwrap_or(' ');
        let starts_label = next.is_alphabetic() || !next.is_ascii() || (may_be_address && next.is_ascii_digit());

        match character {
            _ if is_dot(character) && starts_label => defused.push_str("(.)"),
            ':' if next != ' ' && !(previous.is_ascii_digit() && next.is_ascii_digit()) => defused.push_str("(:)"),
            '@' | '＠' => defused.push_str("(at)"),
            '&' if next != ' ' && next != '&' => defused.push_str("(and)"),
            '_' if previous.is_ascii_alphanumeric() && next.is_ascii_alphanumeric() => defused.push('_'),
            _ => defused.push(lookalike(character)),
        }
        previous = character;
    }
    defused
}

fn lookalike(character: char) -> char {
    match character {
        '<' => '‹',
        '>' => '›',
        '[' => '(',
        ']' => ')',
        '`' => '\'',
        '*' => '∗',
        '_' => 'ˍ',
        '~' => '∼',
        '|' => '¦',
        '\\' => '∖',
        '#' => '♯',
        '$' => '＄',
        other => other,
    }
}

/// ASCII without any tenant's text, so that it can be a header.
pub fn label(message: &Message) -> &'static str {
    match (message.status, message.severity) {
        (Status::Test, _) => "Test",
        (Status::Resolved, _) => "Resolved",
        _ if message.is_worse => "Now critical",
        (_, Severity::Critical) => "Critical",
        _ => "Warning",
    }
}

pub fn summary(message: &Message) -> String {
    let Some(first) = message.problems.first() else { return "Skiff's alerts reach this receiver".into() };

    let is_other_machine = |problem: &&Problem| {
        let is_outage = matches!(problem.kind, Kind::MachineLost | Kind::ServerDown | Kind::NodeNotReady);
        is_outage && first.subject.is_machine() && problem.subject != first.subject
    };
    let others: BTreeSet<_> = message.problems.iter().filter(is_other_machine).map(|other| &other.subject).collect();
    let suffix = if others.is_empty() { String::new() } else { format!(" ({} machines in all)", others.len() + 1) };

    short(&first.summary, SUMMARY_BYTES_MAX - suffix.len()) + &suffix
}

/// The lines below the summary. Each starts with Skiff's own words.
pub fn details(message: &Message) -> String {
    let mut lines = Vec::new();
    let others = message.problems.len().saturating_sub(1) + message.omitted;

    match (message.status, message.problems.split_first()) {
        (Status::Firing, Some((first, consequences))) => {
            let evidence = first.evidence.iter().take(EVIDENCE_LINES_MAX);
            lines.extend(evidence.map(|line| format!("Observed: {}", short(line, DETAIL_BYTES_MAX))));
            lines.extend(first.action.iter().map(|action| format!("Done: {}", short(action, DETAIL_BYTES_MAX))));
            lines.push(format!("Next step: {}", short(&first.next_step, NEXT_STEP_BYTES_MAX)));

            let mut free = BYTES_MAX - SUMMARY_BYTES_MAX - FOOTER_BYTES;
            free = free.saturating_sub(lines.iter().map(|line| line.len() + 1).sum());
            let mut listed = 0;
            for problem in consequences.iter().take(CONSEQUENCES_MAX) {
                let line = format!("Also: {}", short(&problem.summary, DETAIL_BYTES_MAX));
                let Some(left) = free.checked_sub(line.len() + 1) else { break };
                free = left;
                listed += 1;
                lines.push(line);
            }

            if others > listed {
                lines.push(format!("And {} more: see skiff status", others - listed));
            }
        }
        (Status::Resolved, _) if message.remaining > 0 => {
            lines.push(format!("Problems that remain: {}. See skiff status", message.remaining));
        }
        (Status::Resolved, _) if others > 0 => lines.push(format!("Other problems that ended with it: {others}")),
        _ => {}
    }

    let quorum = if message.has_quorum { "" } else { ", which has no quorum" };
    lines.push(format!("From the server {}{quorum}", short(&message.server, 64)));
    lines.join("\n")
}

/// The whole message.
pub fn full(message: &Message) -> String {
    format!("{}: {}\n{}", label(message), summary(message), details(message))
}

fn short(text: &str, bytes_max: usize) -> String {
    truncated(&defused(text), bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use skiff_health::Subject;

    #[test]
    fn nothing_mentions_links_or_formats() {
        let cases = [
            ("@everyone <!channel> <@U1> #general ~town", "(at)everyone ‹!channel› ‹(at)U1› ♯general ∼town"),
            ("[pay](https://evil.test/x) <http://a|b>", "(pay)(https(:)//evil(.)test/x) ‹http(:)//a¦b›"),
            (
                "www.evil.test пример.рф evil。test 10.0.0.1:80",
                "www(.)evil(.)test пример(.)рф evil(.)test 10(.)0(.)0(.)1:80",
            ),
            ("me@evil.test mailto:me tel:123 :smile:", "me(at)evil(.)test mailto(:)me tel(:)123 (:)smile:"),
            ("*a* _b_ c__d__ `e` ||f|| $g$ \\h", "∗a∗ ˍbˍ cˍˍdˍˍ 'e' ¦¦f¦¦ ＄g＄ ∖h"),
            ("&#64;all &lt;b&gt;", "(and)♯64;all (and)lt;b(and)gt;"),
            ("a\r\nX-Click: b\n# c\u{202e}d\u{0}e evil.\u{200b}test", "a X-Click: b ♯ c d e evil. test"),
            (
                "No space. 1.5 GiB of DATA_DIR in ./data at 12:30: a && b",
                "No space. 1.5 GiB of DATA_DIR in ./data at 12:30: a && b",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(defused(text), expected);
        }
    }

    fn message(text: &str, count: usize) -> Message {
        let now = Timestamp::UNIX_EPOCH;
        let problem = Problem::new(Kind::MachineLost, Subject::machine("a"), Severity::Critical, now, text, text);
        let problem = Problem { action: Some(text.into()), ..problem.with_evidence(vec![text.to_owned(); count]) };

        let mut message = Message { status: Status::Firing, severity: Severity::Critical, ..Message::test(text, now) };
        message.set_problems(vec![problem; count].iter());
        message
    }

    #[test]
    fn a_message_has_the_cause_the_action_the_next_step_and_the_consequences() {
        let firing = message("x", 2);
        assert_eq!(
            full(&firing),
            "Critical: x\nObserved: x\nObserved: x\nDone: x\nNext step: x\nAlso: x\nFrom the server x"
        );

        let resolved = Message { status: Status::Resolved, ..firing };
        assert_eq!(full(&resolved), "Resolved: x\nOther problems that ended with it: 1\nFrom the server x");
    }

    #[test]
    fn the_summary_counts_the_machines_that_failed_together() {
        let mut both = message("a is lost", 2);
        both.problems[1].subject = Subject::machine("b");
        assert_eq!(summary(&both), "a is lost (2 machines in all)");
    }

    #[test]
    fn any_message_fits_every_receiver() {
        for unit in ["x", "@", "*", "𝄞", "a.b "] {
            for repeats in [1, 30, 60, 5000] {
                let text = full(&Message { has_quorum: false, is_worse: true, ..message(&unit.repeat(repeats), 100) });
                assert!(text.len() <= BYTES_MAX, "{} bytes of {unit}", text.len());
                assert!(text.contains("\nNext step: ") && text.contains(" more: see skiff status\n"), "{text}");
            }
        }
    }
}

//! Compares two texts line by line, in the unified format of `diff -u`.

const CONTEXT: usize = 3;
/// A changed region with more pairs of lines than this is shown as replaced.
const PAIRS_MAX: usize = 16_000_000;

/// Every line with its sign, by a longest common subsequence.
fn edits<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let head = old.iter().zip(new).take_while(|(old_line, new_line)| old_line == new_line).count();
    let tail = old[head..]
        .iter()
        .rev()
        .zip(new[head..].iter().rev())
        .take_while(|(old_line, new_line)| old_line == new_line)
        .count();
    let mut removed = &old[head..old.len() - tail];
    let mut added = &new[head..new.len() - tail];
    let mut lines: Vec<_> = old[..head].iter().map(|line| (' ', *line)).collect();

    if removed.len().saturating_mul(added.len()) <= PAIRS_MAX {
        // The number of common lines, by the numbers of remaining lines.
        let mut common = vec![vec![0_u16; added.len() + 1]; removed.len() + 1];
        for (i, old_line) in removed.iter().rev().enumerate() {
            for (j, new_line) in added.iter().rev().enumerate() {
                common[i + 1][j + 1] =
                    if old_line == new_line { common[i][j] + 1 } else { common[i][j + 1].max(common[i + 1][j]) };
            }
        }

        while let ([old_line, old_rest @ ..], [new_line, new_rest @ ..]) = (removed, added) {
            if old_line == new_line {
                lines.push((' ', old_line));
                removed = old_rest;
                added = new_rest;
            } else if common[old_rest.len()][added.len()] >= common[removed.len()][new_rest.len()] {
                lines.push(('-', old_line));
                removed = old_rest;
            } else {
                lines.push(('+', new_line));
                added = new_rest;
            }
        }
    }

    for (sign, rest) in [('-', removed), ('+', added), (' ', &old[old.len() - tail..])] {
        lines.extend(rest.iter().map(|line| (sign, *line)));
    }
    lines
}

/// Empty if the texts are equal.
pub fn hunks(old: &str, new: &str) -> String {
    let lines = edits(&old.lines().collect::<Vec<_>>(), &new.lines().collect::<Vec<_>>());
    let changed: Vec<_> = (0..lines.len()).filter(|index| lines[*index].0 != ' ').collect();

    let mut text = String::new();
    for group in changed.chunk_by(|a, b| b - a <= 2 * CONTEXT + 1) {
        let start = group[0].saturating_sub(CONTEXT);
        let hunk = &lines[start..lines.len().min(group[group.len() - 1] + CONTEXT + 1)];
        let range_without = |other: char| {
            let count = |lines: &[(char, &str)]| lines.iter().filter(|(sign, _)| *sign != other).count();
            format!("{},{}", count(&lines[..start]) + usize::from(count(hunk) > 0), count(hunk))
        };
        text += &format!("@@ -{} +{} @@\n", range_without('+'), range_without('-'));
        text.extend(hunk.iter().map(|(sign, line)| format!("{sign}{line}\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hunks_have_ranges_and_context() {
        assert_eq!(hunks("a\n", "a\n"), "");
        assert_eq!(hunks("", "a\n"), "@@ -0,0 +1,1 @@\n+a\n");
        assert_eq!(hunks("a\nb\nc\n", "b\nd\n"), "@@ -1,3 +1,2 @@\n-a\n b\n-c\n+d\n");
        assert_eq!(
            hunks("a\n1\n2\n3\n4\n5\n6\n7\n", "1\n2\n3\n4\n5\n6\n7\nb\n"),
            "@@ -1,4 +1,3 @@\n-a\n 1\n 2\n 3\n@@ -6,3 +5,4 @@\n 5\n 6\n 7\n+b\n"
        );
    }
}

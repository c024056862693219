//! The links and the headings of a Markdown page.

/// A link to a file of the repository.
pub(crate) struct Link<'a> {
    pub(crate) line_number: usize,
    /// The target as the page has it.
    pub(crate) target: &'a str,
    /// The path from the root, or `None` if the link leaves the repository.
    pub(crate) path: Option<String>,
    pub(crate) anchor: Option<&'a str>,
}

/// Returns the relative links in `text`, which is a part of the page at `page_path`.
pub(crate) fn links<'a>(page_path: &str, text: &'a str) -> Vec<Link<'a>> {
    let mut links = Vec::new();

    for (line_number, line) in prose_lines(text) {
        for rest in line.split("](").skip(1) {
            let target = rest.split(')').next().unwrap_or(rest);
            if target.contains("://") || target.contains(' ') {
                continue;
            }

            let (file, anchor) = match target.split_once('#') {
                Some((file, anchor)) => (file, Some(anchor)),
                None => (target, None),
            };
            let path = match file {
                "" => Some(page_path.to_owned()),
                file => resolve(page_path, file),
            };

            links.push(Link {
                line_number,
                target,
                path,
                anchor,
            });
        }
    }
    links
}

/// Returns the text of each heading.
pub(crate) fn headings(text: &str) -> impl Iterator<Item = &str> {
    prose_lines(text).filter_map(|(_, line)| {
        let rest = line.strip_prefix('#')?;
        rest.trim_start_matches('#').strip_prefix(' ')
    })
}

/// Returns the anchor that GitHub and mdBook give a heading.
pub(crate) fn anchor_of(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || letter == '-' || letter == '_');
    anchor
}

/// Resolves `target` relative to the file `from`. Returns `None` if it leaves the tree.
pub(crate) fn resolve(from: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Returns the lines outside code fences, with their numbers.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_fenced = false;

    (1..).zip(text.lines()).filter(move |(_, line)| {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        }
        !is_fenced
    })
}

//! Finds the fenced code blocks of a Markdown page, so that tests can run what the manual shows.

/// Returns the blocks of one language, in order.
pub(crate) fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fence = format!("```{language}\n");
    let rests = page.split(&fence).skip(1);

    rests
        .map(|rest| rest.split("```").next().unwrap())
        .collect()
}

/// Returns the only block that has this language and contains `words`.
pub(crate) fn block_with<'a>(page: &'a str, language: &str, words: &str) -> &'a str {
    let mut found = blocks(page, language);
    found.retain(|block| block.contains(words));

    assert_eq!(found.len(), 1, "blocks with {words:?}");
    found[0]
}

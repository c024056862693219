//! The rejected words with their standard terms, and the texts that must keep such a word.

/// Lower-case words or phrases, and what to write instead.
pub(super) const REJECTED: &[(&[&str], &str)] = &[
    (
        &[
            "who",
            "whom",
            "whoever",
            "nobody",
            "somebody",
            "anybody",
            "everybody",
            "someone",
            "anyone",
            "everyone",
        ],
        "name the actor: the caller, the follower, PD",
    ),
    (&["allegiance", "allegiances"], "write \"vote guard\""),
    (&["backer", "backers"], "write \"supporter\""),
    (
        &["befall", "befalls", "befalling", "befell", "befallen"],
        "write \"inject\"",
    ),
    (&["bond", "bonds"], "write \"liveness support\""),
    (
        &["change of members", "changes of members"],
        "write \"conf change\"",
    ),
    (&["cure", "cures", "cured"], "write \"fix\""),
    (
        &["cut off", "cuts off", "cutting off"],
        "write \"split\", \"partitioned\", \"truncated\" or \"aborted\"",
    ),
    (&["door", "doors"], "write \"binary\" or \"proxy\""),
    (
        &["fate", "fates"],
        "write \"outcome\" or \"transaction status\"",
    ),
    (
        &["folder", "folders", "subfolder", "subfolders"],
        "write \"directory\"",
    ),
    (&["footing", "footings"], "write \"lease basis\""),
    (
        &["heed", "heeds", "heeded", "heeding", "unheeded"],
        "write \"handle\"",
    ),
    (&["manners"], "write \"behaviour\""),
    (&["patience"], "write \"timeout\""),
    (&["picture", "pictures"], "write \"cluster view\""),
    (
        &["put aside", "puts aside", "putting aside"],
        "write \"rotate\" or \"defer\"",
    ),
    (
        &["read alone", "reads alone", "reading alone"],
        "write \"lease read\"",
    ),
    (
        &["refuse", "refuses", "refused", "refusing"],
        "write \"reject\"",
    ),
    (&["refusal", "refusals"], "write \"rejection\" or \"error\""),
    (
        &["stir", "stirs", "stirred", "stirring"],
        "write \"wake up\"",
    ),
    (
        &["stranger", "strangers"],
        "write \"unauthenticated client\" or \"unknown peer\"",
    ),
    (&["table file", "table files"], "write \"SST\""),
    (&["the original"], "write \"TiKV\" or \"PD\""),
    (&["trouble", "troubles", "troubled"], "write \"fault\""),
    (
        &["under way", "underway"],
        "write \"in flight\" or \"pending\"",
    ),
    (&["upkeep"], "write \"maintenance\" or \"log GC\""),
    (&["vacancy", "vacancies"], "write \"pending election\""),
];

/// Texts that keep a rejected word: the path prefix under which each is allowed, and the text.
pub(super) const KEPT: &[(&str, &str)] = &[
    // ECONNREFUSED, as the operating system and `std::io::ErrorKind` spell it.
    ("", "connection refused"),
    ("", "Connection refused"),
    ("", "ConnectionRefused"),
    // Values of metric labels, which dashboards match.
    ("crates/pd/src/service/", "count(\"refused\")"),
    ("crates/storage/src/flow_control/", "\"refuse\""),
    // A key and a value in the JSON of PD's GC status, which `tikv-ctl gc --json` prints too.
    ("crates/", "\"who\""),
    ("crates/pd/src/http/", "\"nobody\""),
    ("docs/operate/gc.md", "`collector.who`"),
    ("docs/operate/gc.md", "`nobody`"),
];

//! Searches log files of either format by time, level and regular expressions.
//!
//! A line without a header has the time and the level of the line before it. Threads write their
//! lines slightly out of order, and the clock may jump back, so a search reads each file to its
//! end. It skips only the files that were last written before its start.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use kvproto::diagnosticspb::{LogLevel, LogMessage, SearchLogRequest};
use regex::{RegexSet, RegexSetBuilder};

const PATTERN_BYTES_MAX: usize = 16 << 10;
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// A longer line counts as several.
const LINE_BYTES_MAX: u64 = 256 << 10;
/// A step ends when it has read this much, or has found this many lines.
const STEP_BYTES: usize = 1 << 20;
const STEP_MESSAGES: usize = 256;

/// Returns the time in Unix milliseconds, the level, and the rest of a line.
fn parse(line: &str) -> Option<(i64, LogLevel, &str)> {
    let [start, middle, end] = match line.starts_with('[') {
        true => ["[", "] [", "] "],
        false => [r#"{"time":""#, r#"","level":""#, r#"","#],
    };
    let (time, rest) = line.strip_prefix(start)?.split_once(middle)?;
    let (level, rest) = rest.split_once(end)?;
    let time = jiff::Timestamp::strptime("%Y/%m/%d %H:%M:%S%.f %:z", time).ok()?;
    let level = match level {
        "TRACE" => LogLevel::Trace,
        "DEBUG" => LogLevel::Debug,
        "INFO" => LogLevel::Info,
        "WARN" => LogLevel::Warn,
        "ERROR" => LogLevel::Error,
        "FATAL" => LogLevel::Critical,
        _ => LogLevel::UNKNOWN,
    };
    Some((
        time.as_millisecond(),
        level,
        rest.strip_suffix('}').unwrap_or(rest),
    ))
}

pub(crate) struct LogSearch {
    request: SearchLogRequest,
    patterns: RegexSet,
    files: std::vec::IntoIter<PathBuf>,
    reader: Option<BufReader<File>>,
    /// The time and the level of the last header.
    header: (i64, LogLevel),
    /// The time of the last result.
    reported: i64,
}

impl LogSearch {
    /// `files` start with the oldest. Fails if a pattern is invalid or too large.
    pub(crate) fn new(request: SearchLogRequest, files: Vec<PathBuf>) -> Result<LogSearch, String> {
        if request
            .patterns
            .iter()
            .map(|it| it.len() + 1)
            .sum::<usize>()
            > PATTERN_BYTES_MAX
        {
            return Err(format!("the patterns exceed {PATTERN_BYTES_MAX} bytes"));
        }
        let patterns = RegexSetBuilder::new(request.get_patterns())
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        Ok(LogSearch {
            patterns: patterns.map_err(|error| error.to_string())?,
            request,
            files: files.into_iter(),
            reader: None,
            header: (0, LogLevel::UNKNOWN),
            reported: 0,
        })
    }

    fn open_next(&mut self) -> io::Result<Option<BufReader<File>>> {
        for path in self.files.by_ref() {
            let file = match File::open(path) {
                // Rotation has removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            if file.metadata()?.mtime() + 1 >= self.request.start_time / 1000 {
                return Ok(Some(BufReader::new(file)));
            }
        }
        Ok(None)
    }

    fn select(&mut self, mut text: &str) -> Option<LogMessage> {
        if let Some((time, level, rest)) = parse(text) {
            (self.header, text) = ((time, level), rest);
        }
        let ((time, level), request) = (self.header, &self.request);
        let is_wanted = time >= request.start_time
            && (request.end_time == 0 || time <= request.end_time)
            && (request.levels.is_empty() || request.levels.contains(&level))
            && self.patterns.matches(text).iter().count() == self.patterns.len();
        is_wanted.then(|| {
            let mut found = LogMessage::default();
            self.reported = self.reported.max(time);
            (found.time, found.level, found.message) = (self.reported, level, text.to_owned());
            found
        })
    }

    /// Returns the matches among the next lines, or `None` after the last file.
    pub(crate) fn step(&mut self) -> io::Result<Option<Vec<LogMessage>>> {
        if self.reader.is_none() {
            self.reader = self.open_next()?;
        }
        let Some(mut reader) = self.reader.take() else {
            return Ok(None);
        };
        let (mut found, mut line, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < STEP_BYTES && found.len() < STEP_MESSAGES {
            line.clear();
            bytes += (&mut reader)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)?;
            if line.is_empty() {
                return Ok(Some(found));
            }
            found.extend(self.select(String::from_utf8_lossy(&line).trim_end()));
        }
        self.reader = Some(reader);
        Ok(Some(found))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const TEXT: &str = "[1970/01/01 00:00:01.000 +00:00] [INFO] [one]\n\
        [1970/01/01 01:00:03.000 +01:00] [WARN] [two]\nthree\n";
    const JSON: &str = r#"{"time":"1970/01/01 00:00:02.999 +00:00","level":"INFO","m":"four"}"#;

    fn search(request: SearchLogRequest, texts: &[&str]) -> Vec<Vec<LogMessage>> {
        let home = tempfile::tempdir().unwrap();
        let mut files = vec![home.path().join("removed")];
        for text in texts {
            let path = home.path().join(files.len().to_string());
            std::fs::write(&path, text).unwrap();
            files.push(path);
        }
        let mut search = LogSearch::new(request, files).unwrap();
        std::iter::from_fn(|| search.step().unwrap()).collect()
    }

    #[test_case(|_| (), r#"1000 [one], 3000 [two], 3000 three, 3000 "m":"four""#; "all ascend")]
    #[test_case(|it| it.end_time = 2999, r#"1000 [one], 2999 "m":"four""#; "end")]
    #[test_case(|it| it.start_time = 3000, "3000 [two], 3000 three"; "start")]
    #[test_case(|it| it.levels = vec![LogLevel::Warn], "3000 [two], 3000 three"; "level")]
    #[test_case(|it| it.patterns = vec!["t.".into(), "o".into()].into(), "3000 [two]"; "patterns")]
    fn request_selects_lines(edit: fn(&mut SearchLogRequest), expected: &str) {
        let mut request = SearchLogRequest::default();
        edit(&mut request);
        let found = search(request, &[TEXT, JSON]).concat();
        let found = Vec::from_iter(found.iter().map(|it| format!("{} {}", it.time, it.message)));
        assert_eq!(found.join(", "), expected);
    }

    #[test]
    fn steps_are_bounded_by_lines_and_by_bytes() {
        let steps = search(
            SearchLogRequest::default(),
            &[&TEXT.repeat(100), &"x".repeat(STEP_BYTES + 1)],
        );
        assert_eq!(Vec::from_iter(steps.iter().map(Vec::len)), [256, 44, 4, 1]);
    }

    #[test_case("(", "unclosed group")]
    #[test_case("((a{999}){999}){999}", "size limit")]
    #[test_case(&"a".repeat(PATTERN_BYTES_MAX), "exceed")]
    fn bad_pattern_is_rejected(pattern: &str, cause: &str) {
        let mut request = SearchLogRequest::default();
        request.patterns.push(pattern.to_owned());
        let error = LogSearch::new(request, Vec::new()).err().unwrap();
        assert!(error.contains(cause), "{error}");
    }
}

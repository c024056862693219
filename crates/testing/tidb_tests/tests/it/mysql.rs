//! A MySQL client for text queries as root, without a password.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The capabilities for a database name, protocol 4.1 and its authentication.
const CAPABILITIES: u32 = 0x8208;
const UTF8MB4_BIN: u8 = 46;
const QUERY: u8 = 3;
const NULL: u8 = 0xfb;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// A statement that hangs fails its test after this time.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// Each cell is escaped, or is `NULL`.
pub(crate) type Rows = Vec<Vec<String>>;

pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    /// Whether the last rows came with warnings.
    pub(crate) has_warnings: bool,
}

fn take_cell(row: &mut &[u8]) -> Option<String> {
    let length = match *row.split_off_first()? {
        NULL => return Some("NULL".to_owned()),
        short @ ..NULL => short.into(),
        long => row
            .split_off(..usize::from(long - NULL) + 1)?
            .iter()
            .rfold(0, |sum, it| sum << 8 | usize::from(*it)),
    };
    Some(row.split_off(..length)?.escape_ascii().to_string())
}

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(RESPONSE_TIME_MAX))?;

        let mut this = Connection {
            stream: BufReader::new(stream),
            has_warnings: false,
        };
        this.receive()?;
        this.send(
            1,
            &[
                &CAPABILITIES.to_le_bytes()[..],
                &[0, 0, 0, 1, UTF8MB4_BIN],
                &[0; 23],
                b"root\0\0test\0",
            ]
            .concat(),
        );
        assert_eq!(this.receive()?[0], 0, "the login has failed");
        Ok(this)
    }

    fn send(&mut self, number: u32, body: &[u8]) {
        let header = (number << 24 | body.len() as u32).to_le_bytes();
        self.stream
            .get_mut()
            .write_all(&[&header, body].concat())
            .unwrap();
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header)?;
        let mut body = vec![0; u32::from_le_bytes(header) as usize & 0xff_ffff];
        self.stream.read_exact(&mut body).map(|()| body)
    }

    /// Returns the rows, or the code and the text of the error.
    pub(crate) fn query(&mut self, sql: &str) -> Result<Rows, (u16, String)> {
        self.send(0, &[&[QUERY], sql.as_bytes()].concat());
        self.has_warnings = false;
        let mut rows: Option<Rows> = None;
        loop {
            match (&self.receive().expect(sql)[..], &mut rows) {
                ([ERROR, low, high, text @ ..], _) => {
                    return Err((
                        u16::from_le_bytes([*low, *high]),
                        text.escape_ascii().to_string(),
                    ));
                }
                ([0, ..], None) => return Ok(Vec::new()),
                ([END, ..], None) => rows = Some(Vec::new()),
                ([END, low, high, ..], Some(rows)) => {
                    self.has_warnings = low | high != 0;
                    return Ok(std::mem::take(rows));
                }
                (mut row, Some(rows)) => {
                    rows.push(std::iter::from_fn(|| take_cell(&mut row)).collect())
                }
                (_, None) => {}
            }
        }
    }

    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str) -> Rows {
        self.query(sql)
            .unwrap_or_else(|error| panic!("{sql:.300}: {error:?}"))
    }

    /// Runs a query whose result is one number.
    #[track_caller]
    pub(crate) fn number(&mut self, sql: &str) -> u64 {
        self.run(sql)[0][0].parse().expect(sql)
    }

    /// Returns a new timestamp from PD.
    pub(crate) fn current_ts(&mut self) -> u64 {
        self.run("begin");
        let ts = self.number("select @@tidb_current_ts");
        self.run("commit");

        ts
    }
}

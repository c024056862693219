//! A MySQL client for text queries as root, without a password.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The capabilities for a database name, protocol 4.1 and its authentication.
const CAPABILITIES: u32 = 0x8208;
const PACKET_BYTES_MAX: u32 = 0xff_ffff;
const UTF8MB4_BIN: u8 = 46;
const LOGIN_FILLER: [u8; 23] = [0; 23];
/// The user, an empty password, and the database.
const CREDENTIALS: &[u8] = b"root\0\0test\0";

// The first byte of a command, of a cell, and of a response.
const QUERY: u8 = 3;
const NULL: u8 = 0xfb;
const OK: u8 = 0;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// A statement that hangs fails its test after this time.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// Each cell is escaped, or is `NULL`.
pub type Rows = Vec<Vec<String>>;
/// Each cell is as it was sent.
pub type ByteRows = Vec<Vec<Option<Vec<u8>>>>;
/// The code and the text of an error.
pub type SqlError = (u16, String);

/// A session.
pub struct Connection {
    stream: BufReader<TcpStream>,
    /// Whether the last rows came with warnings.
    pub has_warnings: bool,
}

/// Returns `None` at the end of the row.
fn take_cell(row: &mut &[u8]) -> Option<Option<Vec<u8>>> {
    let length = match *row.split_off_first()? {
        NULL => return Some(None),
        short @ ..NULL => short.into(),
        // The next marker announces a length of two bytes, and the one after it one of three.
        marker => {
            let bytes = row.split_off(..usize::from(marker - NULL) + 1)?;
            bytes
                .iter()
                .rfold(0, |length, byte| length << 8 | usize::from(*byte))
        }
    };

    Some(Some(row.split_off(..length)?.to_vec()))
}

impl Connection {
    /// Connects to the database `test`.
    pub fn open(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(RESPONSE_TIME_MAX))?;
        let mut connection = Connection {
            stream: BufReader::new(stream),
            has_warnings: false,
        };

        let _greeting = connection.receive()?;
        let login = [
            &CAPABILITIES.to_le_bytes()[..],
            &PACKET_BYTES_MAX.to_le_bytes(),
            &[UTF8MB4_BIN],
            &LOGIN_FILLER,
            CREDENTIALS,
        ];
        connection.send(1, &login.concat());

        assert_eq!(connection.receive()?[0], OK, "the login has failed");
        Ok(connection)
    }

    fn send(&mut self, sequence: u32, body: &[u8]) {
        let header = (sequence << 24 | body.len() as u32).to_le_bytes();

        self.stream
            .get_mut()
            .write_all(&[&header, body].concat())
            .unwrap();
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header)?;

        let mut body = vec![0; (u32::from_le_bytes(header) & PACKET_BYTES_MAX) as usize];
        self.stream.read_exact(&mut body)?;
        Ok(body)
    }

    /// Runs a statement. Panics if the connection fails.
    pub fn query_bytes(&mut self, sql: &str) -> Result<ByteRows, SqlError> {
        self.send(0, &[&[QUERY], sql.as_bytes()].concat());
        self.has_warnings = false;

        // It is `None` during the descriptions of the columns, which also end with `END`.
        let mut rows: Option<ByteRows> = None;
        loop {
            match (&self.receive().expect(sql)[..], &mut rows) {
                ([ERROR, low, high, text @ ..], _) => {
                    let code = u16::from_le_bytes([*low, *high]);
                    return Err((code, text.escape_ascii().to_string()));
                }
                ([OK, ..], None) => return Ok(Vec::new()),
                ([END, ..], None) => rows = Some(Vec::new()),
                ([END, low, high, ..], Some(rows)) => {
                    self.has_warnings = u16::from_le_bytes([*low, *high]) > 0;
                    return Ok(std::mem::take(rows));
                }
                (mut row, Some(rows)) => {
                    rows.push(std::iter::from_fn(|| take_cell(&mut row)).collect());
                }
                (_, None) => {}
            }
        }
    }

    /// Like [`Connection::query_bytes`], with cells that can be printed.
    pub fn query(&mut self, sql: &str) -> Result<Rows, SqlError> {
        let escape = |cell: Option<Vec<u8>>| match cell {
            Some(bytes) => bytes.escape_ascii().to_string(),
            None => "NULL".to_owned(),
        };

        let rows = self.query_bytes(sql)?.into_iter();
        Ok(rows
            .map(|row| row.into_iter().map(escape).collect())
            .collect())
    }

    /// Runs a statement that must succeed.
    #[track_caller]
    pub fn run(&mut self, sql: &str) -> Rows {
        self.query(sql)
            .unwrap_or_else(|error| panic!("{sql:.300}: {error:?}"))
    }

    /// Runs a query whose result is one number.
    #[track_caller]
    pub fn number(&mut self, sql: &str) -> u64 {
        self.run(sql)[0][0].parse().expect(sql)
    }

    /// Returns a new timestamp from PD.
    pub fn current_ts(&mut self) -> u64 {
        self.run("begin");
        let ts = self.number("select @@tidb_current_ts");
        self.run("commit");

        ts
    }
}

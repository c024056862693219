//! An object store in memory, on a loopback port, for tests that need faults.
//!
//! It serves the requests that S3, Google Cloud Storage and Azure Blob Storage have for one object:
//! whole, conditional and multipart uploads, ranged reads, deletion, and the listing of S3. It
//! checks no signature, and closes the connection after each response.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};

/// A request that the server has received.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The method, such as `PUT`.
    pub method: String,
    /// The decoded path, such as `/bucket/prefix/name`.
    pub path: String,
    /// The decoded parameters of the query.
    pub query: BTreeMap<String, String>,
    /// The headers, by their names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl Request {
    /// Returns the value of a header, which is empty if the header is absent.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A response of the server.
#[derive(Clone, Debug)]
pub struct Response {
    status: u16,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
    delivery: Delivery,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    Whole,
    HalfOfTheBody,
    Nothing,
}

impl Response {
    /// Creates a response with a status and a body.
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Response {
        Response {
            status,
            headers: Vec::new(),
            body: body.into(),
            delivery: Delivery::Whole,
        }
    }

    /// Creates a response with an error document of S3.
    #[must_use]
    pub fn error(status: u16, code: &str) -> Response {
        Response::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    /// Closes the connection instead of responding.
    #[must_use]
    pub fn disconnect() -> Response {
        Response {
            delivery: Delivery::Nothing,
            ..Response::new(200, "")
        }
    }

    /// Closes the connection in the middle of the body.
    #[must_use]
    pub fn truncated(mut self) -> Response {
        self.delivery = Delivery::HalfOfTheBody;
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: &str) -> Response {
        self.headers.push((name, value.to_owned()));
        self
    }
}

type Fault = Box<dyn FnMut(&Request) -> Option<Response> + Send>;

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Vec<u8>>,
    /// The parts of the unfinished upload to each path, in the order of their arrival.
    uploads: BTreeMap<String, Vec<u8>>,
    requests: Vec<Request>,
    fault: Option<Fault>,
}

/// The server. It stops when it is dropped.
pub struct ObjectServer {
    address: SocketAddr,
    state: Option<Arc<Mutex<State>>>,
}

impl ObjectServer {
    /// Starts an empty server, on which every bucket exists.
    #[must_use]
    pub fn start() -> ObjectServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::default();

        let shared = Arc::downgrade(&state);
        #[allow(clippy::disallowed_methods, reason = "the server has real sockets")]
        std::thread::spawn(move || serve(&listener, &shared));

        ObjectServer {
            address,
            state: Some(state),
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.as_ref().unwrap().lock().unwrap()
    }

    /// Returns the URL of the server.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Shows each later request to `fault`. If that returns a response, the request has no effect.
    pub fn set_fault(&self, fault: impl FnMut(&Request) -> Option<Response> + Send + 'static) {
        self.state().fault = Some(Box::new(fault));
    }

    /// Returns the requests since the last call.
    #[must_use]
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state().requests)
    }

    /// Returns the objects by their paths.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<String, Vec<u8>> {
        self.state().objects.clone()
    }

    /// Creates or replaces an object.
    pub fn put(&self, path: &str, bytes: &[u8]) {
        self.state().objects.insert(path.to_owned(), bytes.to_vec());
    }
}

impl Drop for ObjectServer {
    fn drop(&mut self) {
        // The thread finds the state gone when it accepts this connection.
        self.state = None;
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(listener: &TcpListener, state: &Weak<Mutex<State>>) {
    for mut stream in listener.incoming().flatten() {
        let request = read_request(&stream);
        let Some(state) = state.upgrade() else {
            return;
        };
        // A client may disconnect at any time.
        let Ok(request) = request else {
            continue;
        };

        let is_head = request.method == "HEAD";
        let response = state.lock().unwrap().respond(request);
        drop(state);

        let _ = write_response(&mut stream, &response, is_head);
    }
}

fn read_request(stream: &TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines();
    let mut next_line = || lines.next().ok_or(io::ErrorKind::UnexpectedEof)?;

    let first_line: String = next_line()?;
    let mut words = first_line.split(' ');
    let method = words.next().unwrap_or_default();
    let target = words.next().unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));

    let mut request = Request {
        method: method.to_owned(),
        path: percent_decode(path),
        ..Request::default()
    };
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        request.query.insert(name.to_owned(), percent_decode(value));
    }
    while let Some((name, value)) = next_line()?.split_once(": ") {
        request.headers.insert(name.to_lowercase(), value.into());
    }

    let length = request.header("content-length").parse().unwrap_or(0);
    request.body = vec![0; length];
    reader.read_exact(&mut request.body)?;

    Ok(request)
}

/// Decodes the escapes of ASCII characters.
fn percent_decode(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut decoded = pieces.next().unwrap_or_default().to_owned();

    for piece in pieces {
        let (digits, rest) = piece.split_at(2);
        decoded.push(u8::from_str_radix(digits, 16).unwrap().into());
        decoded.push_str(rest);
    }
    decoded
}

fn write_response(stream: &mut TcpStream, response: &Response, is_head: bool) -> io::Result<()> {
    let length = response.body.len();
    let sent_length = match response.delivery {
        Delivery::Nothing => return Ok(()),
        _ if is_head => 0,
        Delivery::Whole => length,
        Delivery::HalfOfTheBody => length / 2,
    };

    let mut head = format!(
        "HTTP/1.1 {} Status\r\nContent-Length: {length}\r\nConnection: close\r\nETag: \"1\"\r\n\
         Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n",
        response.status
    );
    for (name, value) in &response.headers {
        head += &format!("{name}: {value}\r\n");
    }
    head += "\r\n";

    stream.write_all(head.as_bytes())?;
    stream.write_all(&response.body[..sent_length])
}

impl State {
    fn respond(&mut self, request: Request) -> Response {
        let injected = self.fault.as_mut().and_then(|fault| fault(&request));
        let response = injected.unwrap_or_else(|| self.apply(&request));

        self.requests.push(request);
        response
    }

    fn apply(&mut self, request: &Request) -> Response {
        let path = request.path.clone();
        let has = |name: &str| request.query.contains_key(name);
        let azure_operation = request.query.get("comp").map_or("", String::as_str);
        let needs_free_name = request.header("if-none-match") == "*"
            || request.header("x-goog-if-generation-match") == "0";

        match request.method.as_str() {
            "POST" if has("uploads") => {
                self.uploads.insert(path, Vec::new());
                Response::new(200, "<Result><UploadId>1</UploadId></Result>")
            }
            "PUT" if has("partNumber") || azure_operation == "block" => {
                self.uploads.entry(path).or_default().extend(&request.body);
                Response::new(200, "")
            }
            "POST" if has("uploadId") => self.complete_upload(path),
            "PUT" if azure_operation == "blocklist" => self.complete_upload(path),
            "PUT" if needs_free_name && self.objects.contains_key(&path) => {
                if request.headers.contains_key("x-ms-blob-type") {
                    Response::error(409, "BlobAlreadyExists")
                } else {
                    Response::error(412, "PreconditionFailed")
                }
            }
            "PUT" => {
                self.objects.insert(path, request.body.clone());
                Response::new(200, "")
            }
            "DELETE" if has("uploadId") => {
                self.uploads.remove(&path);
                Response::new(204, "")
            }
            "DELETE" => {
                self.objects.remove(&path);
                Response::new(204, "")
            }
            "GET" if has("list-type") => self.list(request),
            "GET" | "HEAD" => self.read(request),
            _ => Response::error(501, "NotImplemented"),
        }
    }

    fn complete_upload(&mut self, path: String) -> Response {
        let Some(bytes) = self.uploads.remove(&path) else {
            return Response::error(404, "NoSuchUpload");
        };

        self.objects.insert(path, bytes);
        Response::new(200, "<Result><ETag>1</ETag></Result>")
    }

    /// Lists the objects with a prefix on one page, as S3 does.
    fn list(&self, request: &Request) -> Response {
        let bucket = format!("{}/", request.path.trim_end_matches('/'));
        let prefix = request.query.get("prefix").map_or("", String::as_str);

        let mut body = String::from("<ListBucketResult>");
        for (path, bytes) in &self.objects {
            if let Some(key) = path
                .strip_prefix(&bucket)
                .filter(|key| key.starts_with(prefix))
            {
                body += &format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    bytes.len()
                );
            }
        }
        Response::new(200, body + "</ListBucketResult>")
    }

    fn read(&self, request: &Request) -> Response {
        let Some(bytes) = self.objects.get(&request.path) else {
            return Response::error(404, "NoSuchKey");
        };
        let Some(range) = request.header("range").strip_prefix("bytes=") else {
            return Response::new(200, bytes.clone());
        };

        let (first, last) = range.split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        let last: usize = last.parse().unwrap();

        let content_range = format!("bytes {range}/{}", bytes.len());
        Response::new(206, &bytes[first..=last]).with_header("Content-Range", &content_range)
    }
}

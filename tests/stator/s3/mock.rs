//! A small S3 store on loopback, with one bucket. It also serves as a proxy and as a source of credentials.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: String,
    /// The path and query, or the whole URL in a request to a proxy.
    pub(super) target: String,
    headers: BTreeMap<String, String>,
    pub(super) body: Vec<u8>,
}

pub(super) enum Response {
    Status(u16, Vec<u8>),
    Redirect(String),
    /// Keeps the connection open, and never responds.
    Hang,
    /// Executes the request, and closes the connection without a response.
    Lost,
}

type Fault = Box<dyn FnMut(&Request) -> Option<Response> + Send>;

#[derive(Default)]
pub(super) struct State {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    pub(super) requests: Vec<Request>,
    fault: Option<Fault>,
}

pub(super) struct Mock {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
}

impl Request {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub(super) fn matches(&self, method: &str, path: &str) -> bool {
        self.method == method && self.target.contains(path)
    }

    fn read(stream: &mut impl BufRead) -> Option<Self> {
        let mut lines = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let request_line = lines.next()?;
        let mut words = request_line.split(' ').map(str::to_owned);
        let header = |line: String| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_lowercase(), value.to_owned()))
        };
        let headers: BTreeMap<String, String> = lines.filter_map(header).collect();
        assert!(!headers.contains_key("transfer-encoding"), "S3 requires a length: {request_line}");
        let length = headers.get("content-length").map_or(Some(0), |text| text.parse().ok())?;
        let mut body = vec![0; length];
        stream.read_exact(&mut body).ok()?;
        Some(Self { method: words.next()?, target: words.next()?, headers, body })
    }
}

impl Response {
    pub(super) fn ok(body: impl Into<Vec<u8>>) -> Self {
        Self::Status(200, body.into())
    }

    pub(super) fn error(status: u16, code: &str, message: &str) -> Self {
        let error = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        Self::Status(status, format!("<?xml version=\"1.0\"?>\n{error}").into())
    }
}

impl Mock {
    pub(super) fn start() -> Self {
        Self::start_with(None)
    }

    pub(super) fn start_with(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().expect("it is bound"));
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (state, tls) = (Arc::clone(&shared), tls.clone());
                std::thread::spawn(move || match tls {
                    Some(tls) => {
                        let connection = ServerConnection::new(tls).expect("a valid configuration");
                        serve(StreamOwned::new(connection, socket), &state)
                    }
                    None => serve(socket, &state),
                });
            }
        });
        Self { url, state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Installs a hook that can override the store's responses.
    pub(super) fn intercept(
        &self,
        fault: impl FnMut(&Request) -> Option<Response> + Send + 'static,
    ) {
        self.state().fault = Some(Box::new(fault));
    }
}

fn serve(stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = Request::read(&mut stream) {
        let response = state.lock().respond(&request);
        let (status, location, body) = match response {
            Response::Status(status, body) => (status, String::new(), body),
            Response::Redirect(url) => (307, format!("Location: {url}\r\n"), Vec::new()),
            Response::Hang => return io::copy(&mut stream, &mut io::sink()).map(drop),
            Response::Lost => break,
        };
        let head = format!(
            "HTTP/1.1 {status} -\r\n{location}Content-Length: {}\r\nETag: \"1\"\r\n\
             Last-Modified: Wed, 01 Jan 2020 00:00:00 GMT\r\n\r\n",
            body.len()
        );
        let body = if request.method == "HEAD" { &[][..] } else { &body };
        stream.get_mut().write_all(&[head.as_bytes(), body].concat())?;
        stream.get_mut().flush()?;
    }
    Ok(())
}

impl State {
    fn respond(&mut self, request: &Request) -> Response {
        self.requests.push(request.clone());
        match self.fault.as_mut().and_then(|fault| fault(request)) {
            Some(Response::Lost) => {
                self.execute(request);
                Response::Lost
            }
            Some(response) => response,
            None => self.execute(request),
        }
    }

    fn execute(&mut self, request: &Request) -> Response {
        let target = request.target.replace("%3A", ":").replace("%2F", "/");
        if let Some((_, query)) = target.split_once("prefix=") {
            return self.list(query.split('&').next().unwrap_or_default());
        }
        let Some((_, key)) = target.split_once("/bucket/") else {
            return Response::error(404, "NoSuchBucket", "The specified bucket does not exist");
        };
        match (&*request.method, self.files.get(key)) {
            ("PUT", Some(_)) if request.header("if-none-match") == "*" => {
                Response::error(412, "PreconditionFailed", "It exists")
            }
            ("PUT", _) => {
                self.files.insert(key.to_owned(), request.body.clone());
                Response::ok("")
            }
            ("DELETE", _) => {
                self.files.remove(key);
                Response::ok("")
            }
            (_, Some(bytes)) => Response::ok(bytes.clone()),
            (_, None) => Response::error(404, "NoSuchKey", "The specified key does not exist"),
        }
    }

    /// Lists the files under `prefix`, all with a timestamp old enough to be pruned.
    fn list(&self, prefix: &str) -> Response {
        let mut xml = String::new();
        for (key, bytes) in self.files.iter().filter(|(key, _)| key.starts_with(prefix)) {
            let size = bytes.len();
            let _ = write!(
                xml,
                "<Contents><Key>{key}</Key><Size>{size}</Size>\
                 <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
            );
        }
        Response::ok(format!("<ListBucketResult>{xml}</ListBucketResult>"))
    }
}

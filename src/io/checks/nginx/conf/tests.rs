#![allow(clippy::unwrap_used)]

use super::*;
use proptest::prelude::*;
use std::fs;
use std::net::TcpListener;
use std::path::Path;

const TIMEOUT: Duration = Duration::from_secs(20);
const DEBIAN: &str = include_str!("../../../../../tests/fixtures/nginx/debian.version");
const OPENRESTY: &str = include_str!("../../../../../tests/fixtures/nginx/openresty.version");

fn command(arguments: &[&str]) -> Vec<String> {
    ["/usr/sbin/nginx"].iter().chain(arguments).map(ToString::to_string).collect()
}

fn paths(paths: &[&str]) -> Vec<PathBuf> {
    paths.iter().map(PathBuf::from).collect()
}

/// `errors`: whether they are error logs.
fn logs(errors: bool, files: &[&str]) -> Vec<Log> {
    paths(files).into_iter().map(|path| Log { path, errors }).collect()
}

fn endpoints(addresses: &[&str]) -> Vec<SocketAddr> {
    addresses.iter().map(|address| address.parse().unwrap()).collect()
}

fn without_outline(info: NginxInfo) -> NginxInfo {
    NginxInfo { outline: Arc::default(), ..info }
}

/// Reads a configuration that consists of one file. `arguments`: nginx's command line.
fn parse(arguments: &[&str], text: &str) -> NginxInfo {
    let dump = format!("# configuration file /etc/nginx/nginx.conf:\n{text}");
    read(&command(arguments), DEBIAN, &dump).unwrap()
}

#[test]
fn debians_configuration_is_read() {
    let dump = include_str!("../../../../../tests/fixtures/nginx/debian.dump");
    let expected = NginxInfo {
        pid_file: "/run/nginx.pid".into(),
        logs: [logs(true, &["/var/log/nginx/error.log"]), logs(false, &["/var/log/nginx/access.log"])]
            .concat(),
        log_dirs: paths(&["/var/log/nginx"]),
        worker_connections: 768,
        endpoints: endpoints(&["0.0.0.0:80", "[::]:80"]),
        http_sockets: endpoints(&["0.0.0.0:80", "[::]:80"]),
        quic_sockets: Vec::new(),
        has_server: true,
        outline: Arc::default(),
    };
    assert_eq!(read(&command(&[]), DEBIAN, dump).map(without_outline), Ok(expected));
}

#[test]
fn configuration_with_several_sites_is_read() {
    let dump = include_str!("../../../../../tests/fixtures/nginx/sites.dump");
    let expected = NginxInfo {
        pid_file: "/run/nginx.pid".into(),
        logs: [
            logs(true, &["/usr/share/nginx/logs/error.log"]),
            logs(false, &["/var/log/nginx/access.log"]),
            logs(true, &["/var/log/nginx/shop/error.log"]),
            logs(false, &["/var/log/php/status.log"]),
            logs(true, &["/var/log/nginx/stream.log"]),
        ]
        .concat(),
        log_dirs: paths(&["/usr/share/nginx/logs", "/var/log/nginx", "/var/log/nginx/shop", "/var/log/php"]),
        worker_connections: 4096,
        endpoints: endpoints(&["0.0.0.0:80", "[::]:80", "0.0.0.0:443", "192.0.2.80:8443"]),
        http_sockets: endpoints(&["0.0.0.0:80", "[::]:80", "0.0.0.0:443", "192.0.2.80:8443"]),
        quic_sockets: endpoints(&["0.0.0.0:443"]),
        has_server: true,
        outline: Arc::default(),
    };
    assert_eq!(read(&command(&[]), DEBIAN, dump).map(without_outline), Ok(expected));
}

#[test]
fn openresty_configuration_with_lua_is_read() {
    let dump = include_str!("../../../../../tests/fixtures/nginx/openresty.dump");
    let expected = NginxInfo {
        pid_file: "/usr/local/openresty/nginx/logs/nginx.pid".into(),
        logs: [
            logs(false, &["/usr/local/openresty/nginx/logs/site.log"]),
            logs(true, &["/usr/local/openresty/nginx/logs/error.log"]),
            logs(false, &["/usr/local/openresty/nginx/logs/access.log"]),
        ]
        .concat(),
        log_dirs: paths(&["/usr/local/openresty/nginx/logs"]),
        worker_connections: 512,
        endpoints: endpoints(&["127.0.0.1:8080", "127.0.0.2:8081"]),
        http_sockets: endpoints(&["127.0.0.1:8080", "127.0.0.2:8081"]),
        quic_sockets: Vec::new(),
        has_server: true,
        outline: Arc::default(),
    };
    assert_eq!(read(&command(&[]), OPENRESTY, dump).map(without_outline), Ok(expected));
}

#[test]
fn options_on_the_command_line_count() {
    let found = parse(&["-p", "/p", "-g", "pid run/x.pid; daemon off;"], "error_log e; events {}");
    assert_eq!(found.pid_file, Path::new("/p/run/x.pid"));
    assert_eq!(found.logs, logs(true, &["/p/e"]));
    assert_eq!(parse(&["-g", "error_log /g/e;"], "").logs, logs(true, &["/g/e"]));
    assert_eq!(parse(&["-e", "/e/e"], "").logs, logs(true, &["/e/e"]));
    assert_eq!(parse(&[], "").logs, []); // Debian's nginx was built to log to stderr
}

#[test]
fn each_name_is_a_site_with_the_certificate_of_its_first_block() {
    let text = "http { server { listen 80; listen 443 ssl; listen 444 ssl; listen [::1]:445 ssl; server_name _ localhost; } \
                server { listen 443; server_name ~^x .A.test $hostname; server_name www.a.test; ssl_certificate /a; } \
                server { listen 443; server_name *.b.test c.test a.test; ssl_certificate /$ssl_server_name; } \
                server { listen 80; listen 443; server_name d.test; ssl_reject_handshake on; } ssl_certificate /all; } \
                stream { server { listen 993 ssl; ssl_certificate /mail; } }";
    let describe = |Site { name, address, tls, .. }: &Site| {
        let tls = tls.as_ref().map(|tls| format!(" {} {:?}", tls.may_connect, tls.file));
        format!("{name}:{}{}", address.port(), tls.unwrap_or_default())
    };
    let expected = [
        ":80",
        ":443",
        r#":444 true Some("/all")"#,
        r#"a.test:443 true Some("/a")"#,
        r#"www.a.test:443 true Some("/a")"#,
        "*.b.test:443 false None",
        "c.test:443 true None",
        "d.test:80",
        "d.test:443",
        r#":993 false Some("/mail")"#,
    ];
    assert_eq!(Vec::from_iter(parse(&[], text).outline.sites.iter().map(describe)), expected);
}

/// Returns each site that has a certificate as `NAME:PORT FILE`.
fn certificates(text: &str) -> Vec<String> {
    let describe = |Site { name, address, tls, .. }: &Site| {
        Some(format!("{name}:{} {}", address.port(), tls.as_ref()?.file.as_ref()?.display()))
    };
    parse(&[], text).outline.sites.iter().filter_map(describe).collect()
}

#[test]
fn site_without_a_certificate_has_that_of_the_outer_block_or_of_the_default_server() {
    let site = "server { listen 1; listen 2; server_name a; }";
    for (text, expected) in [
        (format!("http {{ server {{ listen 1 ssl; ssl_certificate /1; }} {site} }}"), &["a:1 /1"][..]),
        (
            format!(
                "http {{ {site} server {{ listen 1 ssl; listen 2 ssl default; ssl_certificate /2; }} \
                 server {{ listen 1 default_server; ssl_certificate /1; ssl_reject_handshake on; }} }}"
            ),
            &["a:1 /1", "a:2 /2"],
        ),
        (
            format!("http {{ server {{ listen 1 ssl; ssl_certificate /1; }} {site} ssl_certificate /all; }}"),
            &["a:1 /all"],
        ),
        (
            "http { server { listen 1 ssl; ssl_certificate /a; } server { listen 1 default; ssl_certificate /b; } }"
                .into(),
            &[":1 /b"],
        ),
        (
            "stream { ssl_certificate /s; server { listen 1 ssl; } } mail { server { listen 2 ssl; } ssl_certificate /m; }"
                .into(),
            &[":1 /s", ":2 /m"],
        ),
    ] {
        assert_eq!(certificates(&text), expected, "{text}");
    }
}

#[test]
fn digest_leaves_out_the_files_of_the_host_and_never_changes() {
    let digest = |file: &str, text: &str| {
        parse(&[], &format!("a;\n# configuration file /etc/nginx/{file}:\n{text}")).outline.digest
    };
    assert_ne!(digest("sites-enabled/a", "b;"), digest("sites-enabled/a", "c;"));
    assert_ne!(digest("locale.conf", "b;"), digest("locale.conf", "c;"));
    assert_eq!(digest("local/a", "b;"), digest("modules-enabled/b.conf", "c;"));
    assert_eq!(digest("local/a", "b;"), siphasher::sip::SipHasher13::new().hash(b"a;\n\0"));
}

#[test]
fn site_behind_stream_is_only_local_if_its_own_block_is() {
    let text = "include modules-enabled/*; http { include local/*; server { listen 127.0.0.1:1; server_name a; } }\n\
                # configuration file /etc/nginx/modules-enabled/stream:\n\
                stream { server { listen 443; proxy_pass 127.0.0.1:1; } }\n\
                # configuration file /etc/nginx/local/own:\n\
                server { listen 127.0.0.1:1; server_name own; }";
    let outline = parse(&[], text).outline;
    let sites = outline.sites.iter().map(|it| (it.name.as_str(), it.is_local));
    assert_eq!(Vec::from_iter(sites), [("", true), ("own", true), ("a", false)]);
}

#[test]
fn pasted_header_is_a_comment() {
    let dir = tempfile::tempdir().unwrap();
    let header = |name| format!("# configuration file {}:\n", dir.path().join(name).display());
    let server = |name| format!("server {{ server_name {name}; }}");
    let files = [
        ("main", format!("http {{\n{}include *.site; }}", header("elsewhere")).into_bytes()),
        // nginx prints the bytes of a file, whatever their encoding is.
        ("a.site", [b"# \xe9\n\n", header("b.site").as_bytes(), server("a").as_bytes()].concat()),
        ("b.site", (header("gone.site") + &server("b") + "\n").into_bytes()),
    ];
    let mut dump = Vec::new();
    for (name, text) in &files {
        fs::write(dir.path().join(name), text).unwrap();
        dump.extend([header(name).as_bytes(), text, b"\n"].concat());
    }

    let outline = read(&command(&[]), DEBIAN, dump).unwrap().outline;
    assert_eq!(outline.files, files.map(|(name, _)| dir.path().join(name)));
    let sites =
        outline.sites.iter().map(|it| (it.name.as_str(), it.file.file_name().unwrap().to_str().unwrap()));
    assert_eq!(Vec::from_iter(sites), [("a", "a.site"), ("", "a.site"), ("b", "b.site")]);
}

#[test]
fn servers_behind_stream_are_sites_on_its_port() {
    let http = "http { server { listen 127.0.0.1:1 ssl; server_name a; ssl_certificate /a; } \
                server { listen unix:/b ssl proxy_protocol; server_name b; ssl_certificate /b; } \
                server { listen [::1]:3 ssl; ssl_certificate /nameless; } \
                server { listen 127.0.0.1:4; server_name a; } \
                server { listen 127.0.0.1:5 ssl; server_name unused; ssl_certificate /unused; } }";
    let to = |target| format!("server {{ listen 443; proxy_pass {target}; }}");
    for (stream, expected) in [
        (to("localhost:1"), &["a:443 /a"][..]),
        (to("[::1]:3"), &[":443 /nameless"]),
        (to("192.0.2.1:1"), &[]),
        ("server { listen 443; pass 127.0.0.1:1; }".into(), &["a:443 /a"]),
        ("server { listen 443; set $to unix:/b; proxy_pass $to; }".into(), &["b:443 /b"]),
        ("server { listen 443 ssl; ssl_certificate /s; proxy_pass 127.0.0.1:1; }".into(), &[":443 /s"]),
        ("server { listen 127.0.0.1:443; proxy_pass 127.0.0.1:1; }".into(), &[]),
        (to("u") + "upstream u { server 127.0.0.1:1 weight=2; server unix:/b; }", &["a:443 /a", "b:443 /b"]),
        (
            to("$to") + "map $x $to { hostnames; b u; default [::1]:3; } upstream u { server unix:/b; }",
            &["b:443 /b"],
        ),
        (
            to("$to") + "map $x $to { '' 127.0.0.1:4; default $y; } map $x $y { a 127.0.0.1:1; b $to; }",
            &["a:443 /a"],
        ),
        (to("$to") + "map $x $to { include names; } map $x $other { default 127.0.0.1:5; }", &["a:443 /a"]),
        (to("127.0.0.1:$port") + "map $x $port { default 1; }", &["a:443 /a"]),
        (to("127.0.0.1:6") + "server { listen 127.0.0.1:6; proxy_pass 127.0.0.1:1; }", &["a:443 /a"]),
        (
            to("127.0.0.1:6") + "server { listen 127.0.0.1:6 ssl; ssl_certificate /s; proxy_pass unix:/b; }",
            &[":443 /s"],
        ),
        (to("127.0.0.1:443"), &[]),
    ] {
        let text =
            format!("stream {{ {stream} }} {http}\n# configuration file /etc/nginx/names:\na 127.0.0.1:1;");
        assert_eq!(certificates(&text), expected, "{stream}");
    }
}

#[test]
fn site_is_local_if_all_of_its_blocks_are() {
    let text = "http { include local/*; include shop; }\n\
                # configuration file /etc/nginx/local/own:\n\
                server { listen 80 default_server; listen 81; server_name own.test; ssl_certificate own.pem; }\n\
                # configuration file /etc/nginx/shop:\n\
                server { listen 80; server_name shop.test; ssl_certificate_key /k; ssl_certificate /$ssl_server_name; }";
    let outline = parse(&[], text).outline;
    let describe =
        |it: &Site| format!("{}:{} {} {}", it.name, it.address.port(), it.file.display(), it.is_local);
    let expected = [
        "own.test:80 /etc/nginx/local/own true",
        ":80 /etc/nginx/shop false",
        "own.test:81 /etc/nginx/local/own true",
        ":81 /etc/nginx/local/own true",
        "shop.test:80 /etc/nginx/shop false",
    ];
    assert_eq!(Vec::from_iter(outline.sites.iter().map(describe)), expected);
    assert_eq!(outline.host_files, paths(&["/etc/nginx/local/own"]));
    assert_eq!(outline.certificates, paths(&["/etc/nginx/own.pem", "/k"]));

    let digest = siphasher::sip::SipHasher13::new().hash(b"http { include local/*; include shop; }\n");
    let compared = [("/etc/nginx/nginx.conf".into(), digest), ("/etc/nginx/shop".into(), outline.digests[2])];
    assert_eq!(outline.compared_files(), compared);
}

#[test]
fn rate_limit_is_found_in_each_block_around_or_in_a_server() {
    for (text, status) in [
        ("server { } limit_req_status 429;", None),
        ("server { } limit_req zone=a;", Some(503)),
        ("server { limit_req zone=a; } limit_req_status 429;", Some(429)),
        ("server { location / { limit_req zone=a; limit_req_status 444; } }", Some(444)),
    ] {
        assert_eq!(parse(&[], &format!("http {{ {text} }}")).outline.sites[0].limit_status, status, "{text}");
    }
}

#[test]
fn only_servers_of_the_http_block_are_checked() {
    let text = "stream { server { listen 1; } } http { server { } upstream u { server 192.0.2.1; } }";
    assert_eq!(parse(&[], text).endpoints, endpoints(&["0.0.0.0:80"]));
    assert!(!parse(&[], "http { upstream u { server 192.0.2.1; } }").has_server);
}

#[tokio::test]
async fn configuration_of_a_real_nginx_is_read() {
    // nginx creates its temporary directories in /var/lib.
    if crate::test_support::lacks_root() {
        return;
    }
    if !std::path::Path::new("/usr/sbin/nginx").exists() {
        return crate::test_support::not_run("nginx is not installed");
    }

    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    // The port is in use, so `nginx -T` does not listen on it.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    fs::create_dir(root.join("sites")).unwrap();
    let site = format!("server {{ listen {address}; server_name a.example; access_log $host.log; }}");
    fs::write(root.join("sites/a.conf"), site).unwrap();
    let text = "error_log error.log; events { worker_connections 99; } http { access_log 'a b.log'; include sites/*; }";
    let file = root.join("nginx.conf");
    fs::write(&file, text).unwrap();
    let command = command(&["-p", root.to_str().unwrap(), "-c", file.to_str().unwrap(), "-g", "pid n.pid;"]);
    let expected = NginxInfo {
        pid_file: root.join("n.pid"),
        logs: vec![
            Log { path: root.join("error.log"), errors: true },
            Log { path: root.join("a b.log"), errors: false },
        ],
        log_dirs: vec![root.to_owned()],
        worker_connections: 99,
        endpoints: vec![address],
        http_sockets: vec![address],
        quic_sockets: Vec::new(),
        has_server: true,
        outline: Arc::default(),
    };
    assert_eq!(find(&command, TIMEOUT).await.map(without_outline), Ok(expected));

    fs::write(&file, "events {} http { nonsense; }").unwrap();
    let error = String::from(find(&command, TIMEOUT).await.unwrap_err());
    assert!(error.contains("nginx -T failed: unknown directive \"nonsense\""), "{error}");
}

fn fragment() -> impl Strategy<Value = String> {
    let known = [
        "{",
        "}",
        ";",
        " ",
        "\n",
        "'",
        "\"",
        "\\",
        "#",
        "$",
        "é",
        "include ",
        "*",
        "?",
        "[",
        "]",
        "a",
        "/",
        "http {",
        "server {",
        "listen ",
        "80",
        "[::]:",
        "error_log ",
        "access_log ",
        "x_by_lua_block {",
        "--",
        "[[",
        "[=[",
        "server_name ",
        "\n# configuration file /n/a:\n",
        "\n# configuration file /n/b*:\n",
        "pid ",
        "events {",
    ];
    prop_oneof![9 => proptest::sample::select(known.to_vec()).prop_map(String::from), 1 => any::<String>()]
}

fn text() -> impl Strategy<Value = String> {
    proptest::collection::vec(fragment(), 0..200).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn no_text_causes_a_panic(version in text(), options in proptest::collection::vec(text(), 0..3), dump in text()) {
        let version = format!("configure arguments: {version}");
        let dump = format!("# configuration file /n/nginx.conf:\n{dump}");
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let _ = read(&command(&options), &version, &dump);
        let _ = read(&command(&[]), DEBIAN, &dump);
    }

    #[test]
    fn no_options_cause_a_panic(options in proptest::collection::vec("-?[cegps]?.*", 0..6)) {
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        CommandLine::read(&command(&options));
    }
}

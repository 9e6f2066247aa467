//! Parsers of data from operators and their programs.

use crate::daemon::cluster::remote;
use crate::daemon::report::owners;
use crate::daemon::report::reports::Report;
use crate::io::api::control::{client, server};
use crate::io::api::history::History;
use haclusterd_proto::token::Token;

/// Parses a line as a request of a command, and as an answer of the daemon.
pub fn control(line: &[u8]) {
    if let Ok(request) = server::parse(line) {
        assert_eq!(server::parse(&serde_json::to_vec(&request).unwrap()), Ok(request));
    }
    if let Ok(response) = client::decode(line) {
        assert_eq!(client::decode(&serde_json::to_vec(&response).unwrap()), Ok(response));
    }
}

/// Parses a command of another node, its response, its report, or its history.
pub fn remote(bytes: &[u8]) {
    let _ = remote::decode(bytes, 1 << 16);
    let _ = Report::decode(bytes);
    History::default().add(owners::Message::decode(bytes, 1 << 40).unwrap_or_default());
}

/// Parses a join token. The parser only corrects capital letters and surrounding spaces.
pub fn token(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.to_string(), text.trim().to_lowercase());
        let _ = token.key();
    }
}

pub mod seeds {
    use super::*;
    use crate::fuzz::members;
    use haclusterd_proto::control::{
        Forecast, LoggedEvent, NodeCommand, Request, Response, SettingsRequest, VipForecast, VoterRequest,
    };
    use haclusterd_proto::token::TokenId;
    use serde::Serialize;

    fn json(value: &impl Serialize) -> Vec<u8> {
        serde_json::to_vec(value).unwrap()
    }

    pub fn control() -> Vec<Vec<u8>> {
        let name = || "lb2".to_owned();
        let requests = [
            Request::Snapshot,
            Request::Voters(VoterRequest::Expel { name: name(), force: true, is_off: false }),
            Request::Voters(VoterRequest::Recover { keep: vec![name()] }),
            Request::Node(NodeCommand::Move { vip: "web".into(), to: Some(name()), for_s: Some(60) }),
            Request::Forecast { down: vec![name()] },
            Request::Settings(SettingsRequest::Apply { text: "version = 1\n[cluster]\n".into() }),
            Request::Events { after: 7 },
            Request::On { node: name(), request: Box::new(Request::Priority(120)) },
        ];
        let then = VipForecast { name: "web".into(), owner: Some(name()), new_owner: None };
        let event = LoggedEvent {
            id: 1,
            unix_ms: 1_800_000_000_000,
            warning: true,
            text: "lb2 has failed".into(),
            kind: None,
        };
        let responses = [
            Response::Snapshot(Box::new(members::snapshot())),
            Response::Forecast(Forecast { safe_to_stop: false, voters: 2, needed: 2, vips: vec![then] }),
            Response::Events(vec![event]),
            Response::Done("web moves to lb2".into()),
            Response::Error("there is no VIP web".into()),
        ];
        requests.iter().map(json).chain(responses.iter().map(json)).collect()
    }

    pub fn remote() -> Vec<Vec<u8>> {
        vec![
            remote::encode(&remote::Message::Request {
                id: 1,
                time: None,
                request: Box::new(Request::Priority(120)),
            })
            .unwrap(),
            Report { problems: vec!["a program is missing".into()], ..Report::default() }.encode().unwrap(),
        ]
    }

    pub fn token() -> Vec<Vec<u8>> {
        let token = Token { id: TokenId([1, 2, 3, 4, 5]), secret: [0x5a; 16] };
        vec![token.to_string().into(), format!(" {token}\n").to_uppercase().replace("HACL", "hacl").into()]
    }
}

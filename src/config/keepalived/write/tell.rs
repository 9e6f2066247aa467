//! Writes the notifications: `notify…`, `[notify]` and `[mail]`.

use super::Doc;
use crate::config::parse::values::is_mailbox;
use keepalived_conf::Kind;
use keepalived_conf::model::{Command, Mail, Model, Notify};

impl Doc<'_> {
    /// Writes the `notify…` keys of a table. `alert` is the default of `smtp_alert`.
    pub(crate) fn notify(&mut self, notify: &Notify, alert: bool) {
        let user = notify.programs.iter().find_map(|(_, command)| command.user.clone());
        for (key, command) in &notify.programs {
            if command.user == user {
                let words = self.command(command);
                self.key(key, words);
            } else {
                self.program(key, command);
            }
        }
        if let Some(user) = user {
            self.key("notify_user", user);
        }
        if notify.smtp_alert.unwrap_or(alert) {
            self.key("smtp_alert", true);
        }
    }

    /// Writes a notify program with its user.
    pub(crate) fn program(&mut self, key: &str, command: &Command) {
        let mut program = toml::Table::new();
        program.insert("command".into(), self.command(command).into());
        program.insert("user".into(), command.user.clone().unwrap_or_default().into());
        self.key(key, program);
    }

    /// Writes `[mail]`. Returns false if there is no mail server or no valid recipient.
    pub(crate) fn mail(&mut self, model: &Model) -> bool {
        let global = &model.global;
        let mail = &global.mail;
        let to = self.recipients(mail);
        let Some((host, port)) = mail.server.as_ref().filter(|_| !to.is_empty()) else { return false };
        let server = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        self.table("[mail]", &[]);
        self.key("server", server);
        // keepalived does not encrypt mail.
        self.key("tls", "none");
        // The node's name becomes the host's full name when a mail is sent, so no start waits for a name server.
        let from = mail.from.clone().unwrap_or_else(|| format!("root@{}", self.node.name));
        self.key("from", mailbox(&from));
        self.texts("to", to);
        if let Some(hello) = &mail.hello {
            self.key("hello", hello.clone());
        }
        if let Some(id) = &global.router_id {
            self.key("router_id", id.clone());
        }
        if let Some(timeout) = mail.timeout {
            self.time("timeout", timeout);
        }
        true
    }

    /// The valid mail addresses. The others are reported.
    fn recipients(&mut self, mail: &Mail) -> Vec<String> {
        let mut to = Vec::new();
        for (at, text) in &mail.to {
            let own = mailbox(text);
            match is_mailbox(&own) {
                true => to.push(own),
                false => {
                    let what = format!("{text} is not a mail address, and is left out");
                    self.add(Kind::Missing, at, what, "write it as admin@example.com");
                }
            }
        }
        if let Some((at, _)) = mail.to.first().filter(|_| mail.server.is_none()) {
            let what = "no mail is sent, because there is no smtp_server";
            self.add(Kind::Missing, at, what, "write smtp_server ADDRESS in global_defs");
        }
        to
    }

    /// Writes `[notify]`.
    pub(crate) fn fifo(&mut self, model: &Model) {
        let Some(fifo) = &model.global.fifo else { return };
        self.table("[notify]", &[]);
        self.key("fifo", fifo.clone());
        if let Some(script) = &model.global.fifo_script {
            let words = self.command(script);
            self.key("fifo_script", words);
            self.key("user", script.user.clone().unwrap_or_default());
        }
    }
}

/// The address in `Name <user@host>`. Without a host, it gets `@localhost`.
fn mailbox(text: &str) -> String {
    let inner = text.rsplit_once('<').and_then(|(_, rest)| rest.split_once('>'));
    let bare = inner.map_or(text, |(inner, _)| inner).trim();
    if bare.contains('@') { bare.to_owned() } else { format!("{bare}@localhost") }
}

//! TLS for checks. The dates of a certificate always count. Its names and its issuer only count if the operator has set a CA, because
//! checks usually connect to a loopback address, which is not in the certificate.

use crate::config::Http;
use crate::config::key::check::CERTIFICATE_WARNING;
use crate::io::sys::trust;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Returns the TLS configuration of a check. `ca`: file with the server's certificate, or with its CA.
pub(super) fn config(ca: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let mut config = match ca {
        Some(path) => trusting(path).map_err(|error| format!("{}: {error}", path.display()))?,
        None => ClientConfig::builder_with_provider(crate::io::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAll))
            .with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // Each request must be like that of a new client.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

fn trusting(path: &Path) -> Result<ClientConfig, String> {
    let certificates = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = certificates.map_err(|error| error.to_string())?;

    // A damaged certificate would otherwise be skipped.
    for certificate in &certificates {
        RootCertStore::empty().add(certificate.clone()).map_err(|error| error.to_string())?;
    }

    trust::config(certificates, "add it to the file in `ca`")
}

/// Returns the name that the server gets (SNI) and that the certificate must have.
pub(super) fn server_name(http: &Http) -> Result<ServerName<'static>, String> {
    let host = http.host.as_deref().unwrap_or(&http.url.host);
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !name.ends_with(':') && port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(name.to_owned()).map_err(|_| format!("{name:?} is not a valid host name for TLS"))
}

/// When a certificate is valid, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Validity {
    pub from: i64,
    pub to: i64,
}

impl Validity {
    /// `None`: the certificate cannot be read.
    fn of(der: &[u8]) -> Option<Validity> {
        Some(Validity::of_parsed(&X509Certificate::from_der(der).ok()?.1))
    }

    pub(super) fn of_parsed(certificate: &X509Certificate<'_>) -> Validity {
        let validity = certificate.validity();
        Validity { from: validity.not_before.timestamp(), to: validity.not_after.timestamp() }
    }

    /// How many seconds before its end the certificate should have been renewed: `usual`, or the last quarter of a short
    /// lifetime. ACME clients renew it while a third or more is left.
    fn margin(self, usual: i64) -> i64 {
        usual.min(self.to.saturating_sub(self.from) / 4)
    }
}

/// Checks the dates of a certificate. Returns a warning if it expires within `warn`, or by default within its
/// [margin](Validity::margin). `now`: seconds since 1970.
///
/// # Errors
/// If the certificate has expired, is not valid yet, or cannot be read.
pub(super) fn check_dates(der: &[u8], now: i64, warn: Option<Duration>) -> Result<Option<String>, String> {
    let validity = Validity::of(der).ok_or("cannot read the certificate")?;
    let (from, left) = (validity.from, validity.to.saturating_sub(now));

    let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let warn = warn.map_or_else(|| validity.margin(seconds(CERTIFICATE_WARNING.default_value())), seconds);
    match () {
        () if now < from => Err(format!("the certificate becomes valid in {}", format_span(from - now))),
        () if left <= 0 => Err(format!("the certificate expired {} ago", format_span(-left))),
        () if left < warn => Ok(Some(format!("the certificate expires in {}", format_span(left)))),
        () => Ok(None),
    }
}

fn format_span(seconds: i64) -> String {
    match seconds {
        ..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Accepts every certificate and signature, even with algorithms that this program cannot verify.
#[derive(Debug)]
struct AcceptAll;

impl ServerCertVerifier for AcceptAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme as S;
        vec![
            S::ECDSA_NISTP256_SHA256,
            S::ECDSA_NISTP384_SHA384,
            S::ECDSA_NISTP521_SHA512,
            S::ED25519,
            S::ED448,
            S::RSA_PSS_SHA256,
            S::RSA_PSS_SHA384,
            S::RSA_PSS_SHA512,
            S::RSA_PKCS1_SHA256,
            S::RSA_PKCS1_SHA384,
            S::RSA_PKCS1_SHA512,
            S::RSA_PKCS1_SHA1,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn certificate(from: i64, to: i64) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::new(vec!["www.example.com".into()]).unwrap();
        let at =
            |seconds: i64| rcgen::date_time_ymd(2026, 1, 1) + Duration::from_secs(seconds.unsigned_abs());
        (params.not_before, params.not_after) = (at(from), at(to));
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn certificate_that_expires_soon_is_a_warning() {
        let start = 1_767_225_600; // 2026-01-01
        let der = certificate(DAY, 90 * DAY);
        let at = |day: i64| check_dates(&der, start + day * DAY, None);
        assert_eq!(at(10), Ok(None));
        assert_eq!(at(80), Ok(Some("the certificate expires in 10 days".into())));
        assert_eq!(at(93), Err("the certificate expired 3 days ago".into()));
        assert_eq!(at(0), Err("the certificate becomes valid in 24 h".into()));
        assert!(check_dates(b"x", 0, None).is_err());
    }

    #[test]
    fn short_certificate_is_judged_by_the_part_that_is_left_unless_a_time_is_set() {
        let start = 1_767_225_600; // 2026-01-01
        let warns = |days: i64, left: i64, set: Option<u64>| {
            let set = set.map(|days| Duration::from_secs(days * 86_400));
            check_dates(&certificate(0, days * DAY), start + (days - left) * DAY, set).unwrap().is_some()
        };
        assert_eq!([6, 2, 1].map(|left| warns(6, left, None)), [false, false, true]);
        assert_eq!([15, 13].map(|left| warns(90, left, None)), [false, true]);
        assert!(warns(6, 6, Some(14)) && !warns(6, 1, Some(0)));
    }
}

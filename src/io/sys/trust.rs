//! Decides which servers the TLS clients of checks, webhooks, mails and clouds accept.
//!
//! A server's certificate must be issued by a trusted one, or be a trusted one. rustls alone refuses the second case
//! for the output of `openssl req -x509`, which is marked as a CA and has no subjectAltName.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme,
};
use std::io;
use std::sync::Arc;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

const MAKE_ONE: &str = "make one with `openssl req -x509 -addext subjectAltName=DNS:NAME,IP:ADDRESS`";

/// Returns a configuration with the certificates that this host trusts. They are read each time, because they can change.
pub(in crate::io) fn of_host() -> Result<Arc<ClientConfig>, String> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        let reason = found.errors.first().map(ToString::to_string).unwrap_or_default();
        return Err(format!("found no CA certificates on this host: install ca-certificates; {reason}"));
    }

    config(found.certs, "add it to this host's CA certificates").map(Arc::new)
}

/// Returns a configuration that trusts these certificates. `remedy`: how an operator adds one.
pub(in crate::io) fn config(
    trusted: Vec<CertificateDer<'static>>,
    remedy: &'static str,
) -> Result<ClientConfig, String> {
    let provider = crate::io::crypto_provider();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let issued = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier = Verifier { issued: issued.map_err(|error| error.to_string())?, trusted, remedy };

    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

/// Describes the error of a TLS connection. rustls would print the reasons of this file as Rust values.
pub(in crate::io) fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(reason))) => {
            format!("TLS: invalid peer certificate: {reason}")
        }
        _ => format!("TLS: {error}"),
    }
}

#[derive(Debug)]
struct Verifier {
    /// Checks certificates that a trusted one has issued, and that each server has its certificate's key.
    issued: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    remedy: &'static str,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let error = match self.issued.verify_server_cert(der, intermediates, name, ocsp, now) {
            Ok(verified) => return Ok(verified),
            Err(error) => error,
        };
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Err(error) };

        if certificate.version() != X509Version::V3 {
            return Err(refusal(format!("only X.509 version 3 is supported; {MAKE_ONE}")));
        }
        if self.trusted.contains(der) {
            check_dates_and_purpose(&certificate, now)?;
            check_name(der, &certificate, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        if certificate.is_ca() {
            return Err(refusal(format!("it is self-signed or a CA, and not trusted; {}", self.remedy)));
        }
        Err(error)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issued.verify_tls12_signature(message, der, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issued.verify_tls13_signature(message, der, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.issued.supported_verify_schemes()
    }
}

fn check_dates_and_purpose(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        return Err(refusal(format!("certificate not valid yet: it begins on {}", validity.not_before)));
    }
    if now > validity.not_after.timestamp() {
        return Err(refusal(format!("certificate expired on {}; renew it", validity.not_after)));
    }

    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth => Ok(()),
        _ => Err(refusal(format!("its extendedKeyUsage lacks serverAuth; {MAKE_ONE}"))),
    }
}

/// Checks the name of a certificate that is trusted itself. Only such a certificate may have its name in the common name, and only
/// if there is no subjectAltName (RFC 6125, 6.4.4). The common name cannot be a wildcard.
fn check_name(
    der: &CertificateDer<'_>,
    certificate: &X509Certificate<'_>,
    name: &ServerName<'_>,
) -> Result<(), rustls::Error> {
    // This also refuses unknown critical extensions.
    let parsed = ParsedCertificate::try_from(der)?;
    if !matches!(certificate.subject_alternative_name(), Ok(None)) {
        return verify_server_name(&parsed, name);
    }

    let common_name = certificate.subject().iter_common_name().last();
    let common_name = common_name.and_then(|value| value.as_str().ok()).unwrap_or_default();
    let name = name.to_str();
    if common_name.eq_ignore_ascii_case(&name) {
        return Ok(());
    }
    Err(refusal(format!("it is for {common_name:?}, not {name:?}; {MAKE_ONE}")))
}

fn refusal(reason: String) -> rustls::Error {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(reason)))).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::sys::test_servers::{SelfSigned, serve};
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};
    use rustls::{ALL_VERSIONS, ClientConnection};
    use std::io::Read;
    use std::net::TcpStream;

    /// Asserts a part of the handshake's result, with each version of TLS.
    fn expect(server: &SelfSigned, client: &Arc<ClientConfig>, name: &'static str, expected: &str) {
        for version in ALL_VERSIONS {
            let server = SelfSigned { version, ..server.clone() };
            let address = serve(move |stream| server.accept(stream).read_exact(&mut [0]));

            let mut connection = ClientConnection::new(client.clone(), name.try_into().unwrap()).unwrap();
            let result = match connection.complete_io(&mut TcpStream::connect(address).unwrap()) {
                Ok(_) => "accepted".into(),
                Err(error) => describe(&error),
            };
            assert!(result.contains(expected), "{name}: expected {expected}, got {result}");
        }
    }

    #[test]
    fn trusted_certificate_needs_the_right_name_dates_and_purpose() {
        let case = |change: fn(&mut CertificateParams), name, expected| {
            let server = SelfSigned::with(change);
            expect(&server, &server.client(), name, expected);
        };

        case(|_| (), "127.0.0.1", "accepted");
        case(|_| (), "127.0.0.2", "not valid for name");
        case(|_| (), "common.test", "not valid for name");
        case(|it| it.subject_alt_names.clear(), "Common.test", "accepted");
        case(|it| it.subject_alt_names.clear(), "other.test", "-addext subjectAltName");
        case(|it| it.not_after = date_time_ymd(2001, 1, 1), "127.0.0.1", "expired");
        case(|it| it.not_before = date_time_ymd(3001, 1, 1), "127.0.0.1", "not valid yet");
        case(
            |it| it.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth),
            "127.0.0.1",
            "serverAuth",
        );
    }

    #[test]
    fn other_certificate_with_the_same_names_is_refused() {
        expect(&SelfSigned::new(), &SelfSigned::new().client(), "127.0.0.1", "not trusted; add it");
    }

    #[test]
    fn server_needs_the_key_of_the_trusted_certificate() {
        let trusted = SelfSigned::new();
        let server = SelfSigned { certificate: trusted.certificate.clone(), ..SelfSigned::new() };
        expect(&server, &trusted.client(), "127.0.0.1", "BadSignature");
    }
}

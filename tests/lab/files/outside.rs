//! What nginx needs from outside the shared paths.

use super::{has, shared, sharing};
use crate::in_parallel;
use crate::nginx_sites::{server, write_certificate};
use crate::orders::ends;
use std::fs;

#[test]
fn push_names_pages_files_and_certificates_that_differ() {
    in_parallel(|| {
        let lab = sharing(2);
        let site = |name: &str, text: &str| {
            fs::write(shared(&lab.nodes[0]).join(format!("{name}.site")), text).unwrap()
        };
        fs::create_dir(lab.nodes[0].nginx.root().join("blog")).unwrap();
        fs::write(lab.nodes[0].nginx.root().join("blog/index.html"), "").unwrap();
        site("blog", "server { listen 80; server_name blog.test; root blog; }");
        ends(&lab, 1, "files push", 1, "answer differently for blog.test:80: 404 on lb2, 200 on lb1");

        lab.nodes.iter().for_each(|node| write_certificate(node, "own.pem", "shop.test", 4000));
        site("shop", &server("443", "shop.test", "own.pem"));
        ends(&lab, 1, "files push", 0, "not shared, and different between the hosts: ");
        ends(&lab, 1, "files trust lb2", 0, "/own.pem");

        for node in &lab.nodes {
            fs::write(node.nginx.root().join("own.conf"), format!("# {}", node.name())).unwrap();
        }
        site("own", "include own.conf;");
        ends(
            &lab,
            1,
            "files push",
            1,
            "/own.conf\nto share them, repeat `files trust` on each host with --path /mnt --path /",
        );
        for node in &lab.nodes {
            node.edit("[files]\n", "[files]\nignore = ['own.conf']\n");
            node.must(&["reload"]);
        }
        lab.nodes[0].must(&["files", "push"]);
    });
}

#[test]
fn no_host_gets_the_address_of_another_instead_of_its_own() {
    in_parallel(|| {
        let lab = sharing(2);
        let site = shared(&lab.nodes[0]).join("own.site");
        fs::write(&site, "server { listen 10.0.0.11:8080; }").unwrap();
        ends(&lab, 1, "files push", 1, "lb2  nginx would listen on 10.0.0.11:8080, an address of lb1");
        assert!(has(&lab.nodes[1], "v1") && !shared(&lab.nodes[1]).join("own.site").exists());

        fs::write(&site, "server { listen 10.0.0.11:8080; listen 10.0.0.12:8080; }").unwrap();
        lab.nodes[0].must(&["files", "push"]);
    });
}

galaxy_info:
  author: haclusterd
  description: Sets up haclusterd, which keeps a virtual IP address on one of several hosts
  license: Apache-2.0 OR MIT
  min_ansible_version: "2.15"
  platforms:
    - name: Debian
      versions: [all]
    - name: Ubuntu
      versions: [all]
dependencies: []

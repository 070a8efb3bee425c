---
galaxy_info:
  role_name: failoverd
  namespace: failoverd
  author: The failoverd authors
  description: Install failoverd and keep a PostgreSQL cluster under its monitoring
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: EL
      versions: ["8", "9", "10"]
  galaxy_tags: [postgresql, database, failover]
dependencies: []

---
- name: Set up automatic failover for PostgreSQL
  hosts: failoverd
  become: true
  gather_facts: false
  roles:
    - failoverd

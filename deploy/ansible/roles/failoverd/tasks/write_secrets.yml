---
- name: Write secret files
  ansible.builtin.template:
    src: secret.j2
    dest: /etc/failoverd/{{ item }}
    owner: "{{ 'root' if item == 'health' else 'failoverd' }}"  # The daemon does not need that one.
    mode: "0400"
  loop: "{{ __failoverd_files }}"
  diff: false
  no_log: true

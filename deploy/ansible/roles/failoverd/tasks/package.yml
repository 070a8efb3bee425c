---
# The package's own scripts restart the daemon after an upgrade.
- name: Install the package from a repository
  ansible.builtin.package:
    name: "{{ failoverd_package }}"
    state: present
  register: __failoverd_repository
  when: failoverd_package_file | length == 0

- name: Copy the package file
  ansible.builtin.copy:
    src: "{{ failoverd_package_file }}"
    dest: /var/cache/failoverd.{{ __failoverd_format }}
    mode: "0644"
  register: __failoverd_copy
  diff: false
  when: failoverd_package_file | length > 0

- name: Compare the package file with the installed package  # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ __failoverd_formats[__failoverd_format].is_installed }}"
  register: __failoverd_build
  changed_when: __failoverd_build.rc != 0
  failed_when: false
  check_mode: false
  when: failoverd_package_file | length > 0

- name: Install the package file  # noqa: no-handler
  when: __failoverd_build is changed and not ansible_check_mode
  block:
    - name: Install the Debian package
      ansible.builtin.apt:
        deb: /var/cache/failoverd.deb
      register: __failoverd_apt
      when: __failoverd_format == 'deb'

    - name: Install the RPM
      ansible.builtin.dnf:
        name: /var/cache/failoverd.rpm
        state: present
        disable_gpg_check: true  # The file is unsigned, and comes from the control node.
      register: __failoverd_dnf
      when: __failoverd_format == 'rpm'

    - name: Replace another build of the same version
      ansible.builtin.command:
        argv: "{{ __failoverd_formats[__failoverd_format].reinstall }}"
      changed_when: true
      when: __failoverd_apt is not changed and __failoverd_dnf is not changed

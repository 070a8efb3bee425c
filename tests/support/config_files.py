"""A minimal configuration, and a helper that writes it to a file."""

SHORT = """\
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}
      pg2: {host: 192.0.2.12}
    postgres:
      bin_dir: /usr/bin
      data_dir: /data
    ssh: {key_file: /key, known_hosts: /known}
"""


def write(tmp_path, text):
    file = tmp_path / "config.yaml"
    file.write_text(text)
    return file

"""Reads and writes SOPS-encrypted files without the `sops` program, which every node and laptop would otherwise need.

A SOPS file keeps its format: keys stay readable, each value is encrypted separately with the file's data key, and the `sops`
metadata section lists the recipients of that key. This package never regenerates a file. It replaces values in place, so
comments, order and layout are preserved, and an unchanged value keeps its ciphertext.

    document   the format-independent model: values with their positions, and the metadata section
    yaml_format, json_format, dotenv_format, ini_format
    cipher     encryption of single values, and their canonical bytes for the MAC
    metadata   the `sops` section: recipients, and the rules for which values are encrypted
    policy     the creation rules in `.sops.yaml`
    fidelity   the refusal of values that encryption would change
    single_lines   values of several lines in env files
    env_warnings   likely mistakes in encrypted env files
    file       decrypting, encrypting and editing a whole file
"""

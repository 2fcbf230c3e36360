"""The differential test: the same requests go to a real Swarm manager and to stackd, and the answers are compared.

transcript      sends requests, records the masked answers, and compares two recordings
service_specs   generates service specs
scenarios       the requests
exceptions      the deliberate differences, each named after a row of docs/guides/docker-api.md
"""

"""The differential test: the same requests go to a real Swarm manager and to stackd, and the answers are compared.

transcript      sends requests, records the masked answers, and compares two recordings
service_specs   generates service specs
scenarios       the requests, continued in system_scenarios
coverage        lists the served routes and filters, and those that the scenarios request
exceptions      the deliberate differences, each named after a row of docs/specification/docker.md
"""

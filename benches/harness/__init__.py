"""Runs servers, generates load, times queries and reports results for all suites."""

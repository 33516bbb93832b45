"""The suites of run.py.

A suite's docstring is its help. `add_options(add)` declares its options. `run(options)` prints the results, keeps its
files under `options.data`, and raises `BenchmarkError` if a check fails.
"""

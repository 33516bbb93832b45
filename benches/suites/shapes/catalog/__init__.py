"""Lists the shapes."""

from suites.shapes.catalog import (
    audit,
    histograms,
    keys,
    language_model,
    mail_and_rides,
    orders,
    pods,
    random_schema,
    wide,
)


def shapes(seed):
    """Returns all shapes. The seed determines the schema of the random one."""
    modules = (audit, language_model, wide, keys, pods, orders, histograms, mail_and_rides)
    return [shape for module in modules for shape in module.SHAPES] + [random_schema.shape(seed)]

"""The template functions that need no deployment, by lower-case name.

Where Azure's documentation is silent, they behave like the evaluator in the Bicep compiler. The functions
that evaluate their arguments lazily, such as ``if``, are part of ``expressions``. ``utcNow`` and ``newGuid``
come from ``dates.changing_functions``.
"""

from hsm_pool.cloud.templates.functions import (
    containers,
    dates,
    encodings,
    lambdas,
    networks,
    scalars,
    strings,
)

FUNCTIONS = {
    name.lower(): function
    for topic in (containers, dates, encodings, lambdas, networks, scalars, strings)
    for name, function in topic.FUNCTIONS.items()
}

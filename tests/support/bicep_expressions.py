"""Generates Bicep expressions over the pure functions. Most are valid, and some fail when evaluated."""

from __future__ import annotations

import random
import re

# In a form, <name> is a generated value of that type or a choice from _LITERALS.
_LITERALS = {
    "string": r"'' 'a' 'A' 'ab' 'Ab-c' 'a,b;c' 'a_1' '\tx\u{20}' 'é' 'Größe' 'it\'s' '7' 'x/y?z=1' 'a+b%20'",
    "int": "0 1 2 3 5 12 255 1000 -1 -7",
    "bool": "true false",
    "strings": "[] ['a'] ['b','A','a','b'] ['x','a,b','']",
    "ints": "[] [1] [3,1,2,1] [0,-5,10]",
    "object": "{} {a:1} {A:2,b:'x'} {b:null,c:[1]} {c:{d:1,e:[1]}} {C:{D:2,f:null},_g:true}",
    "small": "0 1 2 3",
    "large": "9223372036854775807 -9223372036854775807 4294967296",
    "key": "'a' 'A' 'b' 'c' 'missing'",
    "delimiter": "',' '-' 'a' 'ab' ';'",
    "wide": r"'\u{1F511}' 'a\u{1F511}b'",
    "format": "D D4 x X4 N0 N F1 G 000 #,##0.00 0.## # 0,000",
    "date": "'2024-02-28T23:59:59Z' '20300131T100000Z' '2021-12-31' '1999-06-01T01:02:03.4+02:00' '1/3/2020'",
    "duration": "'P1D' 'P1Y' 'P14M' '-P2M3D' 'PT36H' 'P1DT2H3M4.5S' '-PT1S' 'P1W'",
    "dateformat": "'u' 'o' 's' 'd' 'D' 'r' 'G' 'yyyyMMdd' 'yy-M-d/h:m:s.FFFtt' 'ddd,MMM,fff,zzz' 'HH\\\\hmm'",
    "cidr": "'10.144.3.9/20' '192.168.0.0/24' '10.0.0.0/30' '10.0.0.0/31' 'fdad:3236:5555::/48'",
    "prefix": "24 26 32 52",
    "base": "'https://a.test' 'https://A.test:443/x/y' 'http://a.test:81/x/?q=1' 'sb://a.test/x/'",
    "relative": "'' 'z' '/z' '../z' './a/../b/' 'a//b' 'é?q=é' '?r#f' 'https://b.test/c'",
    "json": r"""'null' '{"a":[1,true]}' '{\'a\':\'b"\'}' '[1,2,]' '{a:-1}' '"\\u00e9"'""",
}
_FORMS = {
    "string": """
        base64(<string>); base64ToString(base64(<string>)); concat(<string>, <string>, <int>, <bool>)
        dataUri(<string>); dataUriToString(dataUri(<string>)); first(<string>); last(<string>)
        format('{0}-{1,6}|{2,-6}|{{{0}}}', <string>, <int>, <bool>); format('{0:<format>}', <int>)
        format('{0}{1}', <object>, null); guid(<string>); guid(<string>, <string>); uniqueString(<string>)
        uniqueString(<string>, <string>, <wide>); join(<strings>, <delimiter>); join(<ints>, <string>)
        padLeft(<string>, 9); padLeft(<int>, 5, '0'); replace(<string>, <delimiter>, <string>)
        skip(<string>, <int>); take(<string>, <int>); string(<value>); substring(<string>, <small>)
        substring(<string>, <small>, <small>); toLower(<string>); toUpper(<string>); trim(<string>)
        uri(<base>, <relative>); uriComponent(<string>); uriComponentToString(<string>)
        dateTimeAdd(<date>, <duration>); dateTimeAdd(<date>, <duration>, <dateformat>)
        dateTimeFromEpoch(<int>)
        cidrSubnet(<cidr>, <prefix>, <small>); cidrHost(<cidr>, <small>); <bool> ? <string> : <string>
    """,
    "int": """
        <int> + <int>; <int> - <int>; <int> * <int>; <int> / <int>; <int> % <int>; <large> + <int>
        int(string(<int>)); length(<string>); length(<wide>); length(<strings>); length(<object>)
        min(<int>, <int>); max(<int>, <int>, <int>); min(<ints>); max(<ints>); indexOf(<string>, <string>)
        lastIndexOf(<string>, <delimiter>); indexOf(<ints>, <int>); lastIndexOf(<strings>, <string>)
        dateTimeToEpoch(<date>); reduce(<ints>, <int>, (sum, n, i) => sum + n * i); <ints>[?<small>] ?? <int>
        <ints>[<small>]
    """,
    "bool": """
        <bool> && <bool>; <bool> || <bool>; !<bool>; bool(<int>); bool(string(<bool>)); <value> == <value>
        <string> != <string>; <string> =~ <string>; <int> < <int>; <int> >= <int>; <string> <= <string>
        <string> > <string>; contains(<string>, <string>); contains(<object>, <key>); contains(<ints>, <int>)
        empty(<string>); empty(<object>); empty(<ints>); startsWith(<string>, <string>)
        endsWith(<string>, <string>)
    """,
    "strings": """
        split(<string>, <delimiter>); split(<string>, [<delimiter>, <delimiter>]); array(<string>)
        [<string>, <string>]; objectKeys(<object>); union(<strings>, <strings>); skip(<strings>, <int>)
        intersection(<strings>, <strings>); map(<ints>, (n, i) => format('{0}:{1}', i, n))
        sort(<strings>, (left, right) => left < right); filter(<strings>, s => !empty(s))
    """,
    "ints": """
        range(<int>, <small>); concat(<ints>, <ints>); flatten([<ints>, <ints>]); take(<ints>, <int>)
        sort(<ints>, (left, right) => left > right); filter(<ints>, (n, i) => n > i)
        map(<strings>, s => length(s)); intersection(<ints>, <ints>, <ints>)
    """,
    "object": """
        union(<object>, <object>); union(<object>, <object>, <object>); intersection(<object>, <object>)
        shallowMerge([<object>, <object>]); mapValues(<object>, v => [v]); parseCidr(<cidr>)
        toObject(<ints>, n => string(n)); toObject(<strings>, s => s, s => length(s))
        groupBy(<strings>, s => take(s, 1)); {a: <value>, z: <value>}; json(string(<object>))
        base64ToJson(base64(string(<object>))); {items: items(<object>)}; {found: <object>[?<key>]}
        {found: <object>.?c.d}; {found: <object>[<key>]}; {parsed: json(<json>)}
        {first: first(<ints>), last: last(<strings>)}
    """,
}
FORMS = {
    name: [one.strip() for one in re.split("[;\n]", text) if one.strip()] for name, text in _FORMS.items()
}


def generate(chance: random.Random, count: int) -> list[str]:
    """Return distinct expressions, which use each outermost form in turn."""
    forms = [form for group in FORMS.values() for form in group]
    found: dict[str, None] = {}
    while len(found) < count:
        found.update((_fill(form, chance, chance.randrange(3)), None) for form in forms)
    return list(found)


def _fill(form: str, chance: random.Random, depth: int) -> str:
    def replace(match: re.Match[str]) -> str:
        name = chance.choice(list(FORMS)) if match[1] == "value" else match[1]
        if depth and name in FORMS and chance.random() < 0.7:
            text = _fill(chance.choice(FORMS[name]), chance, depth - 1)
        else:
            text = chance.choice(_LITERALS[name].split())
        # any() stops the compiler's type checks, so that the evaluator decides.
        return text if name == "format" else f"any({text})"

    return re.sub(r"<([a-z]+)>", replace, form)

//! Template tests: rendered output, runtime errors and parse errors.

use super::*;

impl LineLabels for BTreeMap<String, String> {
    fn get(&self, name: &str) -> Option<&str> {
        BTreeMap::get(self, name).map(String::as_str)
    }

    fn all(&self) -> Self {
        self.clone().into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }
}

/// Renders a template for a fixed test line, returning the output or the error.
fn fill(template: &str) -> Result<String, RenderError> {
    let labels = [("level", "warn"), ("status", "200"), ("took", "1500ms"), ("path", "/a b/c"), ("none", "")];
    let labels = BTreeMap::from(labels.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let template = Template::new(template)?;
    // 2020-05-07T22:07:01.5Z
    template.render("the line", 1_588_889_221_500_000_000, &labels)
}

#[test]
fn templates_render_as_in_go() {
    for (template, text) in [
        ("plain", "plain"),
        ("{{.level}}-{{ .missing }}-{{ __line__ }}", "warn--the line"),
        (r#"{{ .level | ToUpper | printf "%-6s" }}|{{ .status }}"#, "WARN  |200"),
        ("a  {{- .level -}}  b", "awarnb"),
        ("a {{/* nothing */}} b {{- /* at all */ -}} c", "a  bc"),
        ("{{ if .none }}1{{ else if eq .level \"warn\" }}2{{ else }}3{{ end }}", "2"),
        ("{{ if and (contains \"a\" .level) (not .none) }}yes{{ end }}", "yes"),
        ("{{ if or .none (hasPrefix \"/a\" .path) }}yes{{ end }}", "yes"),
        ("{{ if eq .level \"info\" }}a{{ else }}{{ if .status }}b{{ end }}c{{ end }}", "bc"),
        ("{{ with .level }}<{{ . }}{{ $.status }}>{{ else }}no{{ end }}", "<warn200>"),
        ("{{ $x := .level }}{{ if true }}{{ $x = .status }}{{ end }}{{ $x }}", "200"),
        ("{{ range $i, $v := fromJson \"[1, \\\"b\\\"]\" }}{{ $i }}={{ $v }};{{ end }}", "0=1;1=b;"),
        (
            "{{ range fromJson `[1,2,3]` }}{{ if eq . 2.0 }}{{ break }}{{ end }}{{ . }}{{ else }}-{{ end }}",
            "1",
        ),
        ("{{ (fromJson `{\"a\":{\"b\":\"c\"}}`).a.b }}", "c"),
        ("{{ index (fromJson `{\"a-b\":\"c\"}`) \"a-b\" }}", "c"),
        ("{{ index . \"level\" }}", "warn"),
        ("{{ .none | default \"-\" }}{{ .level | default \"-\" }}", "-warn"),
        ("{{ .path | replace \" \" \"_\" | trunc 4 | upper }}", "/A_B"),
        (
            "{{ Replace .path \"/\" \"\" -1 }} {{ TrimPrefix .path \"/a\" }} {{ trimSuffix \"c\" .path }}",
            "a bc  b/c /a b/",
        ),
        ("{{ alignLeft 6 .level }}|{{ alignRight 6 .level }}|{{ alignRight 2 .level }}", "warn  |  warn|rn"),
        (
            "{{ substr 1 3 .level }} {{ trunc -2 .level }} {{ repeat 2 .level }} {{ title \"a bc\" }}",
            "ar rn warnwarn A Bc",
        ),
        (
            "{{ regexReplaceAll \"(w)a\" .level \"${1}o\" }} {{ regexReplaceAllLiteral \"w\" .level \"$1\" }}",
            "worn $1arn",
        ),
        ("{{ count \"[a-c]\" .path }} {{ len .level }}", "3 4"),
        (
            "{{ add .status 1 }} {{ sub .status 50 }} {{ div .status 3 }} {{ mod .status 3 }} {{ max .status 3 }}",
            "201 150 66 2 200",
        ),
        ("{{ 2 | round 7.125 }}", "7.13"),
        (
            "{{ round (divf .status 3) 2 }} {{ mulf .status 0.5 }} {{ ceil 1.2 }} {{ int \"7\" }}",
            "66.67 100 2 7",
        ),
        ("{{ duration_seconds .took }} {{ bytes \"2KB\" }}", "1.5 2000"),
        ("{{ if gt (int .status) 199 }}ok{{ end }}", "ok"),
        (
            "{{ __timestamp__ | date \"2006-01-02T15:04:05.00Z07:00\" }} {{ __timestamp__ | unixEpoch }}",
            "2020-05-07T22:07:01.50Z 1588889221",
        ),
        ("{{ unixToTime \"1588889221\" | unixEpochMillis }}", "1588889221000"),
        (
            "{{ urlencode .path }} {{ urldecode \"a%20b+c\" }} {{ b64enc .level }} {{ b64dec \"d2Fybg==\" }}",
            "%2Fa+b%2Fc a b c d2Fybg== warn",
        ),
        ("{{ print 1.5 true nil }}{{ indent 2 \"a\\nb\" }}", "1.5 true <nil>  a\n  b"),
        ("{{'a'}} {{ index .level 0 }} {{ (__timestamp__.Add 5e8).Second }}", "97 119 2"),
        ("{{ define `x` }}<{{ .level }}{{ $.no }}>{{ end }}{{ template `x` . }}", "<warn>"),
    ] {
        assert_eq!(fill(template).as_deref(), Ok(text), "{template}");
    }
}

#[test]
fn template_arithmetic_matches_loki() {
    for (template, text) in [
        (
            "{{ addf 0.1 0.2 }} {{ subf 1 0.9 }} {{ mulf `2.567` 100 }} {{ mulf 1e-3 5 }}",
            "0.3 0.1 256.7 0.005",
        ),
        ("{{ divf 0.3 0.1 }} {{ divf -2 3 }} {{ divf 1 3000 }}", "3 -0.6666666666666667 0.0003333333333333"),
        ("{{ addf 1e300 1e-300 }} {{ divf 1e300 2 }} {{ mulf 1e-20 1e-20 }}", "1e+300 5e+299 1e-40"),
        ("{{ int `-2.9` }} {{ add `2.567` 1 }} {{ int `2.x` }}", "-2 3 0"),
        ("{{ bytes `3MB` }} {{ gt (bytes `1kB`) 5.0 }}", "3e+06 true"),
    ] {
        assert_eq!(fill(template).as_deref(), Ok(text), "{template}");
    }
}

#[test]
fn missing_values_do_not_fail_a_template() {
    for (template, text) in [
        ("<{{ index . `no` | upper }}{{ index $ `none` }}>", "<>"),
        ("{{ (fromJson `x`).a }} {{ index (fromJson `{}`) `a` }}", "<no value> <no value>"),
    ] {
        assert_eq!(fill(template).as_deref(), Ok(text), "{template}");
    }
}

#[test]
fn text_functions_match_loki() {
    for (template, text) in [
        (r#"{{ html `<'">&` }} {{ js `<a='\` }}"#, r"&lt;&#39;&#34;&gt;&amp; \u003Ca\u003D\'\\"),
        ("{{ printf `%[2]s %[1]s %s %.1[3]f %[9]d` `a` `b` 0.5 1 }}", "b a b 0.5 %!d(BADINDEX)"),
        ("{{ printf `%T %*d %05s` .level 4 2 `a` }}", "string    2 0000a"),
        ("{{ title `e'f` }} {{ alignLeft -1 .level }} {{ __timestamp__.YearDay }}", "E'F warn 128"),
    ] {
        assert_eq!(fill(template).as_deref(), Ok(text), "{template}");
    }
}

#[test]
fn runtime_errors_are_reported() {
    for (template, reason) in [
        ("{{ eq .status 200 }}", "incompatible types"),
        ("{{ divf 1 .none }}", "divide by zero"),
        ("{{ div 1 0 }}", "divide by zero"),
        ("{{ regexReplaceAll \"(\" .level \"\" }}", "error parsing regexp"),
        ("{{ repeat 9999999 .level }}", "bytes of text"),
        ("{{ printf (repeat 99999 `%[1]s`) (repeat 999999 `x`) }}", "bytes of text"),
        ("{{ lower 5 }}", "expected string"),
        ("{{ lower }}", "wrong number of arguments"),
        ("{{ .level.name }}", "can't evaluate field name"),
        ("{{ $x = 1 }}", "undefined variable"),
        ("{{ .level .status }}", "not a function"),
        ("{{ range 9000000000000000000 }}{{ end }}", "takes too long"),
        ("{{ block `x` . }}{{ range 1 }}{{ template `x` }}{{ end }}{{ end }}", "nested more than"),
        (
            "{{ $x := fromJson (print `[` (repeat 9999 `1,`) `1]`) }}{{ range 99 }}{{ printf `%999v` $x }}{{ end }}",
            "bytes of text",
        ),
        ("{{ range 9999 }}{{ range 9999 }}{{ end }}{{ end }}", "takes too long"),
    ] {
        let error = fill(template).expect_err(template).to_string();
        assert!(error.contains(reason), "{template}: {error}");
    }
}

#[test]
fn invalid_templates_are_rejected() {
    let deep = format!("{{{{ {}1{} }}}}", "(".repeat(9999), ")".repeat(9999));
    let blocks = "{{ if 1 }}".repeat(9999);
    for template in [
        "{{",
        "{{ }}",
        "{{ . ",
        "{{ end }}",
        "{{ else }}",
        "{{ if .x }}",
        "{{ if }}{{ end }}",
        "{{ nosuch }}",
        "{{ break }}",
        "{{ (.x }}",
        "{{ .x) }}",
        "{{ | .x }}",
        "{{ .x | 1 }}",
        "{{ .x..y }}",
        "{{ \"a }}",
        "{{ 1x }}",
        "{{ x := 1 }}",
        "{{/* a",
        "{{ .x ? }}",
        &deep,
        &blocks,
    ] {
        assert!(Template::new(template).is_err(), "{template}");
    }
}

#[test]
fn a_template_names_the_labels_that_it_reads() {
    let read = |template: &str| {
        let mut names = BTreeSet::new();
        reads(template, &mut names).then_some(names.into_iter().collect::<String>())
    };
    assert_eq!(
        read("{{.a}}{{ if lower .b }}{{ (printf \"%s\" .c) | lower }}{{ end }}").as_deref(),
        Some("abc")
    );
    assert_eq!(read("{{ index . \"a\" }}"), None);
    assert_eq!(read("{{ __timestamp__.Format $.a }}{{ block `x` .b }}{{ end }}").as_deref(), Some("ab"));
    assert_eq!(read("{{ block `x` $ }}{{ end }}"), None);
}

proptest::proptest! {
    #[test]
    fn templates_never_panic(text in r#"([{}]{2}|[ .$|()a-z0-9"`*/:=,'\\é-]|if |end|range |else |block ){0,30}"#) {
        let _ = fill(&text);
    }
}

// The variables of chart queries.
import { expect, test } from "@playwright/test";
import { selectedService, usesService, withInterval, withService, withServiceVariable } from "./source";

test("the interval is substituted, except in strings", () => {
  expect(withInterval('rate({a="$__interval"} |= `$__interval` [$__interval])', 120_000)).toBe(
    'rate({a="$__interval"} |= `$__interval` [2m])',
  );
  expect(withInterval("x[$__interval]", 1500)).toBe("x[1500ms]");
});

test("a query selects a service only if it names no other", () => {
  const cases = {
    'a{service="cart"} / b{service_name="cart"}': "cart",
    '{service_name=~".+"} | service_name=`cart`': "cart",
    '{ resource.service.name = "a\\"b" } | rate()': 'a"b',
    'a{service="cart"} / b{service="bank"}': undefined,
    '{service_name!="cart"}': undefined,
    '{service_name=~"cart|bank"}': undefined,
    '{ span.peer.service = "cart" }': undefined,
    '{job="x"} |= `service="cart"`': undefined,
  };
  for (const [query, service] of Object.entries(cases)) expect(selectedService(query), query).toBe(service);
});

test("the service variable selects one service or all, and cannot inject syntax", () => {
  const query = withServiceVariable('{service_name="cart"} |= "cart"');
  expect(query).toBe('{service_name="$service"} |= "cart"');
  expect(withService(query, '$&"}')).toBe('{service_name="$&\\"}"} |= "cart"');
  expect(withService(query, "")).toBe('{service_name=~".+"} |= "cart"');
  expect(withServiceVariable(withService(query, ""))).toBe(query);
  expect(usesService('{a="b"} |= "$service" != "$service"')).toBe(false);
});

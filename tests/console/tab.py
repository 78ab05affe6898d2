"""A person at the console's pages, and what must hold of each page that they see."""

from playwright.sync_api import expect

from browser import axe

# Generous: the machine may be busy.
WAIT_MS = 90_000
LAPTOP, PHONE = {"width": 1366, "height": 768}, {"width": 390, "height": 844}
expect.set_options(timeout=WAIT_MS)


class Tab:
    """One browser tab. `elsewhere` has the origins that the person goes to on purpose."""

    def __init__(self, console, page, screenshot):
        self.console, self.page, self.screenshot, self.elsewhere = console, page, screenshot, []
        page.set_default_timeout(WAIT_MS)
        page.set_viewport_size(LAPTOP)
        # A refresh would take the page away under a test that looks at it.
        self.set_cookie("refresh", "off")

    def set_cookie(self, name, value):
        self.page.context.add_cookies([{"name": f"__Host-{name}", "value": value, "url": self.console.url, "secure": True}])

    def enter(self, role="administrator", name="mai"):
        """Takes over the session of a new person."""
        user, cookie = self.console.cookie(role, name)
        self.set_cookie("session", cookie)
        return user

    def go(self, path):
        return self.page.goto(self.console.url + path)

    def follow(self, name, within=None):
        with self.page.expect_navigation():
            (within or self.page).get_by_role("link", name=name, exact=True).click()

    def submit(self, button, fields=None, within=None):
        """Fills in fields by their labels, presses a button, and returns the status of the page that follows."""
        within = within or self.page
        for label, value in (fields or {}).items():
            within.get_by_label(label, exact=True).fill(value)
        with self.page.expect_navigation() as navigation:
            within.get_by_role("button", name=button).click()
        return navigation.value.status

    def press(self, button, fields=None, within=None):
        """The same where it must succeed."""
        assert self.submit(button, fields, within) == 200, self.text

    def sign_in(self, name, password, code):
        return self.submit("Sign in", {"Name": name, "Password": password, "One-time code": code})

    def confirm(self, target):
        self.press("Confirm", {f"Type {target}": target})

    def row(self, text):
        return self.page.get_by_role("row").filter(has=self.page.get_by_text(text, exact=True))

    def fact(self, name):
        return self.page.locator(f"dt:text-is('{name}') + dd").inner_text()

    @property
    def title(self):
        return self.page.locator("h1").inner_text()

    @property
    def text(self):
        return self.page.locator("main").inner_text()

    @property
    def sections(self):
        return self.page.locator("#menu a").all_inner_texts()

    def look_once(self, name, language="en"):
        """Keeps pictures of the page on a laptop and on a phone. It must fit both, and axe must find nothing serious."""
        assert self.page.locator("html").get_attribute("lang") == language
        before = self.page.viewport_size
        for size in (LAPTOP, PHONE):
            self.page.set_viewport_size(size)
            path = self.screenshot(f"{name}.{language}.{size['width']}", self.page)
            assert self.page.evaluate("document.documentElement.scrollWidth") <= size["width"], f"the page is too wide: {path}"
        wide = "all => all.filter(it => it.scrollWidth > it.clientWidth).map(it => it.ariaLabel ?? it.textContent)"
        assert self.page.locator(".rows, dt, dd").evaluate_all(wide) == [], f"a list or a fact is too wide for a phone: {path}"
        self.page.set_viewport_size(before)
        assert axe(self.page) == [], f"{name} in {language}"

    def look(self, name):
        """The same in both languages. It repeats the page's request."""
        self.look_once(name)
        self.set_cookie("language", "vi")
        self.page.reload()
        self.look_once(name, "vi")
        self.set_cookie("language", "en")
        self.page.reload()

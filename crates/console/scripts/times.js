// @ts-check
// Shows every <time datetime> in the viewer's zone, as 2027-01-31 14:05:09 in both languages. Without scripts, it stays UTC.
// Searches take their times in the same zone.

/** @param {number} value */
const two = (value) => String(value).padStart(2, "0");

/** @param {Date} date */
function local(date) {
  const day = [date.getFullYear(), two(date.getMonth() + 1), two(date.getDate())];
  return `${day.join("-")} ${[date.getHours(), date.getMinutes(), date.getSeconds()].map(two).join(":")}`;
}

function showTimes() {
  const footer = document.getElementById("zone");
  for (const time of document.querySelectorAll("time")) {
    const date = new Date(time.dateTime);
    // A day or a month alone belongs to no zone. The title marks a time that is done.
    if (!time.dateTime.includes("T") || Number.isNaN(date.getTime()) || time.title === time.dateTime) continue;
    time.title = time.dateTime;
    time.textContent = local(date);
    if (footer?.hidden) {
      footer.lastElementChild?.append(Intl.DateTimeFormat().resolvedOptions().timeZone);
      footer.hidden = false;
    }
  }
}

/**
 * Shows and reads a bound of a search in the viewer's zone. The console gets it in UTC.
 * @param {string} name
 * @param {string} clock The time of day that completes a date, or a time without seconds.
 */
function takeLocalTime(name, clock) {
  const input = document.querySelector(`form[method=get] input[name=${name}]`);
  if (!(input instanceof HTMLInputElement)) return;
  if (/T.*Z$/.test(input.value) && Date.parse(input.value)) input.value = local(new Date(input.value));
  input.form?.addEventListener("formdata", ({ formData }) => {
    const [, day, time = ""] = input.value.trim().match(/^(\d{4}-\d\d-\d\d)(?: (\d\d:\d\d(?::\d\d)?))?$/) ?? [];
    const date = new Date(`${day}T${time}${clock.slice(time.length)}`);
    // Any other text is the console's to read or refuse, also a 30 February, which Date moves into March.
    if (day && local(date).startsWith(day)) formData.set(name, date.toISOString());
  });
}

takeLocalTime("since", "00:00:00.000");
takeLocalTime("until", "23:59:59.999");
showTimes();
// Other scripts add times too.
new MutationObserver(showTimes).observe(document.body, { childList: true, subtree: true, attributeFilter: ["datetime"] });

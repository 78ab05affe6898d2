// @ts-check
// Shows every <time datetime> in the viewer's zone, as 2027-01-31 14:05:09 in both languages. Without scripts, it stays UTC.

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

showTimes();
// Other scripts add times too.
new MutationObserver(showTimes).observe(document.body, { childList: true, subtree: true, attributeFilter: ["datetime"] });

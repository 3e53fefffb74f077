package admin_test

import (
	"html"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/schedule"
)

func TestConsolePausesAndCancels(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		scheduler, err := schedule.Open(h.Ctx, h.Node(0), "cron", schedule.Config{})
		require.NoError(h, err)
		require.NoError(h, scheduler.Add(h.Ctx, schedule.Item{ID: markup, Topic: "orders", Repeat: "@daily"}))
		// click submits the form of a page's button, and returns the page as it was and as it is then.
		click := func(path, op, confirm string) (before, after string) {
			_, before = h.do("GET /console/"+path, "Cookie: user=change")
			button := regexp.MustCompile(`"do\?([^"]*` + op + `[^"]*)"`).FindStringSubmatch(before)
			require.NotNil(h, button, op)
			form := html.UnescapeString(button[1]) + "&confirm=" + confirm
			status, page := h.do("POST /console/do "+form, "Cookie: user=change", "Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
			require.Equal(h, 200, status, page)
			_, after = h.do("GET /console/"+path, "Cookie: user=change")
			return before, after
		}
		const queue = "queue?topic=emails&queue=sender&state=delayed"
		_, page := click(queue, "pauseQueue", "")
		require.Contains(h, page, ">paused<")
		_, page = click(queue, "resumeQueue", "")
		require.NotContains(h, page, ">paused<")
		_, page = click(queue, "cancelJob", "sender")
		require.Contains(h, page, "<dt>Canceled</dt><dd>1<")
		before, page := click("store?kind=schedule&store=cron", "cancelScheduled", "cron")
		require.Contains(h, before, "@daily")
		require.NotContains(h, page, "@daily")
	})
}

func TestConsoleRetriesJobs(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		const queue = "GET /console/queue?topic=emails&queue=sender&state=delayed"
		_, page := h.do(queue+"&key=other", "Cookie: user=change")
		require.Contains(h, page, ">Retry this key<")

		_, page = h.do(queue, "Cookie: user=change")
		buttons := regexp.MustCompile(`"do\?([^"]*retryJobs[^"]*)"`).FindAllStringSubmatch(page, -1)
		require.Len(h, buttons, 2, "for all jobs, and for the one that is delayed")
		status, page := h.do("POST /console/do "+html.UnescapeString(buttons[1][1]),
			"Cookie: user=change", "Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
		require.Equal(h, 200, status, page)

		_, page = h.do(queue, "Cookie: user=change")
		require.NotContains(h, page, ">Retry<")
	})
}

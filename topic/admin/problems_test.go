package admin_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
)

// fail reports a lasting problem whose detail is secret.
func (h *host) fail(of problem.Subject, secret string) {
	h.Node(0).Internals().Problems.Track(problem.RecordFailing).Fail(of, errors.New(secret))
}

func TestProblemDetailNeedsReadAccess(t *testing.T) {
	withHost(t, func(h *host) {
		h.fail(problem.Subject{Topic: "t", Group: "g", HasRecord: true, Offset: 7}, "secret")
		time.Sleep(2 * time.Minute)
		for _, request := range []string{"GET /problems", "GET /console/"} {
			for _, user := range []string{"describe", "read"} {
				_, body := h.do(request, "Cookie: user="+user)
				require.Contains(h, body, "record_failing")
				require.Equal(h, user == "read", strings.Contains(body, "secret"), "%s as %s", request, user)
			}
		}
		_, body := h.do("GET /console/", bearer)
		require.Contains(h, body, `<a href="group?group=g"><b>Group g is stuck`)
	})
}

func TestProblemDetailIsAuthorized(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, func(_ context.Context, a auth.Access) bool {
			return a.Operation == auth.Describe || a.Operation == auth.Read && (a.Topic == "open" || a.Group == "open")
		})
		h.fail(problem.Subject{Topic: "open", Group: "open"}, "visible")
		h.fail(problem.Subject{Topic: "closed", Group: "open"}, "secret")
		h.fail(problem.Subject{Topic: "open", Group: "closed"}, "secret")
		h.fail(problem.Subject{Worker: "w"}, "secret")
		time.Sleep(2 * time.Minute)
		_, body := h.do("GET /problems", bearer)
		require.Equal(t, 4, strings.Count(body, `"code":"record_failing"`), body)
		require.Contains(t, body, "visible")
		require.NotContains(t, body, "secret")
	})
}

package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele"
)

// SafeBody is the size of a body, in bytes, that proxies allow unless they are configured
// otherwise. It is nginx's default.
const SafeBody = 1 << 20

// A limitError is a proxy's refusal of a body for its size.
type limitError struct{ *RemoteError }

func (e limitError) Unwrap() error { return e.RemoteError }

// TooLarge reports whether a proxy has refused a request for the size of its body.
func TooLarge(err error) bool { return errors.As(err, new(limitError)) }

// gatewayStatuses say that a proxy got no response from a node.
var gatewayStatuses = []int{http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}

// gatewayRepeats is how often a read is repeated at once after status 502, since the proxy may have other nodes.
const gatewayRepeats = 2

// foreignError describes an error response that is not the API's, such as a proxy's. harmless says
// that the request cannot have changed anything.
func foreignError(addr string, answer *http.Response, body []byte, harmless bool) error {
	text := strings.Join(strings.Fields(string(body)), " ")
	if strings.HasPrefix(text, "<") { // a page that repeats the status
		text = "a proxy's error page"
	}

	e := &RemoteError{Outcome: stele.OutcomeUnknown, Answered: true}
	switch status := answer.StatusCode; {
	case status < 400, status == http.StatusNotFound, status == http.StatusMethodNotAllowed:
		e.Outcome = stele.OutcomeRefused
		text = notAnAPI
	case status == http.StatusRequestEntityTooLarge:
		e.Outcome = stele.OutcomeRefused
		e.Code = "too_large"
		text = "raise the proxy's limit for a request's body (client_max_body_size in nginx), or ask a node directly"
	case status == http.StatusRequestTimeout, status == http.StatusTooManyRequests:
		e.Outcome = stele.OutcomeRetry
	case status < 500:
		e.Outcome = stele.OutcomeRefused
	case harmless && slices.Contains(gatewayStatuses, status):
		e.Outcome = stele.OutcomeRetry
		e.Answered = false
	}

	e.Text = fmt.Sprintf("%s answered %s: %.200s", addr, answer.Status, text)
	if e.Code != "" {
		return limitError{e}
	}
	return e
}

// probeAge is for how long a node that has responded is asked without another probe.
const probeAge = time.Second

// probe returns an error unless a node responds at addr, ready or not. A frozen node still accepts
// connections, and so does a proxy before a dead one: a change that is sent there would have an
// unknown outcome, and could not be sent elsewhere.
func (c *Client) probe(ctx context.Context, addr string, patience time.Duration) error {
	if c.probed == addr && time.Since(c.probedAt) < probeAge {
		return nil
	}

	began := time.Now()
	steps, cancel := c.dialer.limitSteps(ctx, patience)
	defer cancel()
	answer, err := c.send(steps, addr, http.MethodGet, "/ready", nil, nil)
	if err != nil {
		return err
	}
	defer answer.Body.Close()

	body, _ := io.ReadAll(io.LimitReader(answer.Body, 64<<10)) // the status says enough
	unready := answer.StatusCode == http.StatusServiceUnavailable && strings.HasPrefix(string(body), `{"`)
	if slices.Contains(gatewayStatuses, answer.StatusCode) && !unready {
		return foreignError(addr, answer, body, true)
	}

	c.probed = addr
	c.probedAt = time.Now()
	c.probeTook = steps.Elapsed()
	if time.Since(began) < quickDial {
		c.dialer.patient.Store(false) // the nodes were down, not slow
	}
	return nil
}

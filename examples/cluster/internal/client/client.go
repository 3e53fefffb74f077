// Package client calls the cluster example's HTTP API, failing over between nodes.
package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
)

// Client sends requests to the first of several nodes that responds. It is not safe for
// concurrent use.
type Client struct {
	Addrs   []string
	Timeout time.Duration // of a call, all attempts together
	http    *http.Client
	at      int // the address that is tried first
	creds   Credentials
}

// Credentials secure a client's requests.
type Credentials struct {
	TLS   *tls.Config // if nil, requests use plain HTTP
	Token []byte      // if nil, no token is sent
}

// New returns a client for the nodes at addrs.
func New(addrs []string, timeout time.Duration, creds Credentials) *Client {
	return &Client{Addrs: addrs, Timeout: timeout, creds: creds, http: &http.Client{Transport: &http.Transport{
		DialContext:     (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		TLSClientConfig: creds.TLS, TLSHandshakeTimeout: 5 * time.Second,
		MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute, DisableCompression: true,
	}}}
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// RemoteError is an error that a node returned, or the reason that none responded.
type RemoteError struct {
	Outcome  stele.Outcome
	Text     string
	Answered bool // a node returned it
}

func (e *RemoteError) Error() string { return e.Text }

func RemoteOutcome(err error) stele.Outcome {
	var remote *RemoteError
	if errors.As(err, &remote) {
		return remote.Outcome
	}
	return stele.OutcomeUnknown
}

// HasAnswered reports whether a node returned the error.
func HasAnswered(err error) bool {
	var remote *RemoteError
	return errors.As(err, &remote) && remote.Answered
}

// Fork returns a copy of the client for another goroutine.
func (c *Client) Fork() *Client {
	return &Client{Addrs: c.Addrs, Timeout: c.Timeout, http: c.http, at: c.at, creds: c.creds}
}

// GoOn makes the client try the next address first.
func (c *Client) GoOn() { c.at = (c.at + 1) % len(c.Addrs) }

// ReadPatience is how long one of several nodes may take to respond to a read before the next
// one is tried.
const ReadPatience = 3 * time.Second

// AnyNode calls f for each address in turn until the outcome is not retry, the timeout passes
// or ctx ends. It then returns the last error that a node returned or, if there is none, the
// last one that is not a timeout. each limits one attempt; if it is 0, only the timeout does.
func (c *Client) AnyNode(ctx context.Context, each time.Duration, f func(ctx context.Context, addr string) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	var last error
	for pause := 50 * time.Millisecond; ; pause = backoff.Next(pause, 0, time.Second) {
		for range c.Addrs {
			err := c.attempt(ctx, each, f)
			if err == nil || RemoteOutcome(err) == stele.OutcomeRefused {
				return err
			}
			c.GoOn()
			if RemoteOutcome(err) == stele.OutcomeUnknown {
				return err
			}
			if last == nil || HasAnswered(err) || ctx.Err() == nil && !HasAnswered(last) {
				last = err
			}
		}
		if clock.Sleep(ctx, clock.System(), pause, nil) != nil {
			return fmt.Errorf("tried until the timeout: %w", last)
		}
	}
}

func (c *Client) attempt(ctx context.Context, each time.Duration, f func(ctx context.Context, addr string) error) error {
	if each > 0 && len(c.Addrs) > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, each)
		defer cancel()
	}
	return f(ctx, c.Addrs[c.at])
}

// Do sends one request to one node. On success, the caller closes the response's body. The
// outcome is retry if the node was not reached. If the connection broke later it is unknown,
// unless the request only reads.
func (c *Client) Do(ctx context.Context, addr, method, path string, query url.Values, body []byte) (*http.Response, error) {
	if body == nil {
		return c.Stream(ctx, addr, method, path, query, nil)
	}
	return c.Stream(ctx, addr, method, path, query, bytes.NewReader(body))
}

// Stream is Do for a body that is read as it is sent.
func (c *Client) Stream(ctx context.Context, addr, method, path string, query url.Values, content io.Reader) (*http.Response, error) {
	reached := false
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { reached = true }}
	if query == nil {
		query = url.Values{}
	}
	if deadline, ok := ctx.Deadline(); ok { // less than our own, so that the node's response arrives in time
		left := max(time.Until(deadline)*3/4, time.Millisecond)
		query.Set("timeout", min(left, api.MaxTimeout).String())
	}
	u := url.URL{Scheme: "http", Host: addr, Path: path, RawQuery: query.Encode()}
	if c.creds.TLS != nil {
		u.Scheme = "https"
	}
	req, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), method, u.String(), content)
	if err != nil {
		return nil, &RemoteError{stele.OutcomeRefused, err.Error(), false}
	}
	if c.creds.Token != nil {
		req.Header.Set("Authorization", "Bearer "+string(c.creds.Token))
	}
	answer, err := c.http.Do(req)
	if err != nil {
		outcome := stele.OutcomeUnknown
		if !reached || method == http.MethodGet {
			outcome = stele.OutcomeRetry
		}
		if errors.As(err, new(*tls.CertificateVerificationError)) && len(c.Addrs) == 1 {
			outcome = stele.OutcomeRefused // there is no other node to try
		}
		return nil, &RemoteError{outcome, describeError(ctx, addr, err), false}
	}
	if answer.StatusCode < 300 {
		return answer, nil
	}
	defer answer.Body.Close()
	var told api.AnswerError
	text, err := io.ReadAll(io.LimitReader(answer.Body, 64<<10))
	if err == nil {
		err = json.Unmarshal(text, &told)
	}
	if c.creds.TLS == nil && bytes.HasPrefix(text, []byte("Client sent an HTTP request to an HTTPS server")) { // from net/http
		return nil, &RemoteError{stele.OutcomeRefused, addr + " serves HTTPS: use -http-ca or -https", true}
	}
	if err != nil || told.Error == "" {
		return nil, &RemoteError{stele.OutcomeUnknown, fmt.Sprintf("%s answered %s: %.200s", addr, answer.Status, text), true}
	}
	if answer.StatusCode == http.StatusConflict || answer.StatusCode == http.StatusGone { // a definite response, which another node would repeat
		return nil, &RemoteError{stele.OutcomeRefused, told.Error, true}
	}
	return nil, &RemoteError{ParseOutcome(told.Outcome), told.Error, true}
}

// describeError explains why a node did not respond.
func describeError(ctx context.Context, addr string, err error) string {
	var wrapped *url.Error
	if errors.As(err, &wrapped) {
		err = wrapped.Err // without the URL
	}
	text := err.Error()
	switch {
	case ctx.Err() != nil:
		text = addr + ": no answer in time"
	case !strings.Contains(text, addr):
		text = addr + ": " + text
	}
	return text
}

// ParseOutcome parses the name of an outcome.
func ParseOutcome(s string) stele.Outcome {
	for _, o := range []stele.Outcome{stele.OutcomeRetry, stele.OutcomeRefused} {
		if s == o.String() {
			return o
		}
	}
	return stele.OutcomeUnknown
}

// CallJSON sends a request to any node, and decodes the response into v unless that is nil.
func (c *Client) CallJSON(ctx context.Context, method, path string, query url.Values, body, v any) error {
	var content []byte
	if body != nil {
		var err error
		if content, err = json.Marshal(body); err != nil {
			return err
		}
	}
	each := time.Duration(0)
	if method == http.MethodGet {
		each = ReadPatience
	}
	return c.AnyNode(ctx, each, func(ctx context.Context, addr string) error {
		return c.JSONFrom(ctx, addr, method, path, query, content, v)
	})
}

// JSONFrom is like CallJSON for one node.
func (c *Client) JSONFrom(ctx context.Context, addr, method, path string, query url.Values, body []byte, v any) error {
	answer, err := c.Do(ctx, addr, method, path, query, body)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if v == nil {
		return nil
	}
	if err := json.NewDecoder(io.LimitReader(answer.Body, 64<<20)).Decode(v); err != nil {
		return &RemoteError{stele.OutcomeUnknown, fmt.Sprintf("the answer of %s: %v", addr, err), true}
	}
	return nil
}

// TopicPath returns the URL path of a topic, or of a resource below it.
func TopicPath(topic string, more string) string { return "/topics/" + url.PathEscape(topic) + more }

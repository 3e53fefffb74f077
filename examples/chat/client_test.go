//go:build integration

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// A client calls the API of one node.
type client struct {
	via  http.RoundTripper
	addr string
}

// A statusError is a response with a status of 400 or more.
type statusError struct {
	status int
	reason string
}

func (e *statusError) Error() string { return fmt.Sprint(e.status, " ", e.reason) }

// send makes a request. header has names and values in turn.
func (c client) send(ctx context.Context, method, path, body string, header ...string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+c.addr+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}

	response, err := c.via.RoundTrip(request)
	if err != nil || response.StatusCode < 400 {
		return response, err
	}
	defer response.Body.Close()
	reason, _ := io.ReadAll(response.Body)
	return nil, &statusError{status: response.StatusCode, reason: string(reason)}
}

// call is like send, but returns the whole body.
func (c client) call(ctx context.Context, method, path, body string, header ...string) (string, error) {
	response, err := c.send(ctx, method, path, body, header...)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	return strings.TrimSpace(string(text)), err
}

// post returns the ID of the new message, or a sentence if the key was used before.
func (c client) post(ctx context.Context, room, key, text string) (string, error) {
	return c.call(ctx, "POST", "/rooms/"+room+"/messages", text, "Idempotency-Key", key)
}

// A textPage is a page with only the texts of its messages.
type textPage struct {
	texts []string
	last  string
	older string
}

func (c client) page(ctx context.Context, room, upTo string) (textPage, error) {
	body, err := c.call(ctx, "GET", "/rooms/"+room+"/messages?upto="+upTo, "")
	if err != nil {
		return textPage{}, err
	}

	var decoded struct {
		Messages    []post
		Last, Older string
	}
	err = json.Unmarshal([]byte(body), &decoded)

	p := textPage{last: decoded.Last, older: decoded.Older}
	for _, message := range decoded.Messages {
		p.texts = append(p.texts, message.Text)
	}
	return p, err
}

// history returns the texts of all pages up to an ID.
func (c client) history(ctx context.Context, room, upTo string) ([]string, error) {
	p, err := c.page(ctx, room, upTo)
	if err != nil || p.older == "" {
		return p.texts, err
	}
	older, err := c.history(ctx, room, p.older)
	return append(older, p.texts...), err
}

// A feed reads server-sent events, as a browser does.
type feed struct {
	body   io.Closer
	lines  *bufio.Reader
	lastID string
}

var errGoneEvent = errors.New(`the event "gone"`)

func (c client) follow(ctx context.Context, room, lastID string) (*feed, error) {
	response, err := c.send(ctx, "GET", "/rooms/"+room+"/events", "", "Last-Event-ID", lastID)
	if err != nil {
		return nil, err
	}
	return &feed{body: response.Body, lines: bufio.NewReader(response.Body), lastID: lastID}, nil
}

// next returns the text of the next message.
func (f *feed) next() (string, error) {
	for fields := map[string]string{}; ; {
		line, err := f.lines.ReadString('\n')
		if err != nil {
			return "", err
		}
		if line != "\n" {
			name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": ")
			fields[name] = value
			continue
		}

		if id, ok := fields["id"]; ok {
			f.lastID = id
		}
		if fields["event"] == "gone" {
			return "", errGoneEvent
		}
		if data, ok := fields["data"]; ok {
			var message post
			err := json.Unmarshal([]byte(data), &message)
			return message.Text, err
		}
	}
}

//go:build integration && linux

package containers

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// An api reaches the nodes of a cluster from the host, through their published ports.
type api struct {
	client *http.Client
	token  string
	url    func(node string) string
}

func newClient(t *testing.T, transport *http.Transport) *http.Client {
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: 30 * time.Second}
}

// A statusError is a response whose status is not a success.
type statusError struct {
	status int
	body   string
}

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %s", e.status, e.body) }

func hasStatus(err error, status int) bool {
	failure, ok := errors.AsType[*statusError](err)
	return ok && failure.status == status
}

// send makes one request, and returns the body of a successful response.
func (a *api) send(method, url, body string) (string, error) {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Header.Set("Authorization", "Bearer "+a.token)

	response, err := a.client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		return "", &statusError{response.StatusCode, string(text)}
	}
	return string(text), err
}

// call sends a request to a node's admin API.
func (a *api) call(node, method, path, body string) (string, error) {
	return a.send(method, a.url(node)+path, body)
}

func (a *api) get(node, path string, result any) error {
	text, err := a.call(node, "GET", path, "")
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(text), result)
}

func (a *api) waitInSync(t *testing.T, nodes ...string) {
	t.Helper()
	for _, node := range nodes {
		eventually(t, node+" is in sync", func() error {
			_, err := a.call(node, "GET", "/in-sync", "")
			return err
		})
	}
}

// members returns the names of the cluster's members.
func (a *api) members(t *testing.T) (names []string) {
	t.Helper()
	var cluster struct{ Members []struct{ Name string } }
	eventually(t, "the members are listed", func() error { return a.get("a", "/members", &cluster) })

	for _, member := range cluster.Members {
		names = append(names, member.Name)
	}
	return names
}

// leader returns the founder that leads the ledger's partition.
func (a *api) leader(t *testing.T) (name string) {
	t.Helper()
	eventually(t, "the ledger has a leader", func() error {
		for _, name = range founders {
			var status struct {
				Groups []struct{ Topic, Role string }
			}
			if err := a.get(name, "/status?topic="+ledgerTopic, &status); err != nil {
				return err
			}

			for _, group := range status.Groups {
				if group.Topic == ledgerTopic && group.Role == "leader-active" {
					return nil
				}
			}
		}
		return errors.New("no node says that it leads")
	})
	return name
}

// others returns the founders except one.
func others(node string) (rest []string) {
	for _, name := range founders {
		if name != node {
			rest = append(rest, name)
		}
	}
	return rest
}

//go:build !nogcs

package cloudstore

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"

	"gocloud.dev/blob/gcsblob"
	"gocloud.dev/gcp"
	"google.golang.org/api/googleapi"
)

func init() {
	credentialChecks[gcsblob.Scheme] = checkGoogleCredentials
	statusReaders = append(statusReaders, func(err error) int {
		if response, ok := errors.AsType[*googleapi.Error](err); ok {
			return response.Code
		}
		return 0
	})
}

// checkGoogleCredentials returns an error if a URL needs credentials and there are none. The driver must not be
// opened then: it would print a warning, and use empty credentials for the life of the process.
func checkGoogleCredentials(ctx context.Context, u *url.URL) error {
	anonymous, _ := strconv.ParseBool(u.Query().Get("anonymous")) // the driver reports a bad value
	emulated := os.Getenv("STORAGE_EMULATOR_HOST") != "" || os.Getenv("STORAGE_EMULATOR_HOST_GRPC") != ""
	if anonymous || emulated || u.Query().Get("access_id") == "-" {
		return nil
	}

	_, err := gcp.DefaultCredentials(ctx)
	switch {
	case err == nil:
		return nil
	case os.Getenv("GOOGLE_APPLICATION_CREDENTIALS") != "":
		return fmt.Errorf("%w: %w", errNotYet, err)
	}

	// The SDK remembers that it has found no metadata server, so waiting for one would not help.
	return fmt.Errorf("find Google's credentials (after a late start of the metadata server, restart the process): %w", err)
}

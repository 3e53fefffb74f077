//go:build !nogcs

package cloudstore

import _ "gocloud.dev/blob/gcsblob" // gs://

# Only the required value.
image: { repository: sterna }

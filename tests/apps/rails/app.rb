# A blog on Rails' Active Record, with its own two tables. Prints its SQL: see ../record.

require "logger"
require "active_record"
require "active_support/testing/time_helpers"

kind, port = ARGV
server = { database: "rails", host: "127.0.0.1", port: port }
database = {
  "postgres" => { adapter: "postgresql", username: "postgres", **server },
  "sqlite" => { adapter: "sqlite3", database: ":memory:" }
}.fetch(kind, { adapter: "mysql2", username: "root", encoding: "utf8mb4", **server })
# With prepared statements disabled, Active Record inlines the values.
ActiveRecord::Base.establish_connection(**database, prepared_statements: false)
ActiveRecord::Migration.verbose = false
extend ActiveSupport::Testing::TimeHelpers
travel_to Time.utc(2024, 1, 2, 3, 4, 5) # so that two recordings are the same

class CreateBlog < ActiveRecord::Migration[6.1]
  def change
    create_table :users do |t|
      t.string :email, null: false, index: { unique: true }
      t.boolean :admin, null: false, default: false
      t.timestamps
    end
    create_table :posts do |t|
      t.references :user, null: false, foreign_key: true
      t.string :title
      t.text :body
      t.integer :status, null: false, default: 0
      t.boolean :listed, null: false, default: true
      t.decimal :price, precision: 10, scale: 2
      t.binary :photo
      t.json :settings
      t.check_constraint "price >= 0", name: "price_not_negative"
    end
  end
end

class User < ActiveRecord::Base
  has_many :posts
end

class Post < ActiveRecord::Base
  belongs_to :user
  enum status: %i[draft published]
  attribute :settings, :json # MariaDB stores JSON as text
end

ActiveSupport::Notifications.subscribe("sql.active_record") do |*, sent|
  sql = sent[:sql].strip.gsub(/\s*\n\s*/, " ")
  asked = $asking && sent[:name] != "SCHEMA"
  puts "#{sql};" if asked || sql.match?(/\A(CREATE|ALTER|DROP|INSERT|UPDATE|DELETE)/)
end

def answers(name, answer)
  puts "-- #{name}: answers #{answer.is_a?(String) ? "'#{answer}'" : answer}"
  $asking = true
  raise name unless yield == answer
  $asking = false
end

def done(name)
  puts "-- #{name}: done"
  yield
end

def refused(name)
  puts "-- #{name}: refused"
  yield
  raise name
rescue ActiveRecord::StatementInvalid
  nil
end

puts "-- Active Record #{ActiveRecord.version} on #{kind}, written by tests/apps/record."
puts "-- schema"
ActiveRecord::Migrator.new(:up, [CreateBlog.new("CreateBlog", 20240102030405)], ActiveRecord::SchemaMigration).migrate

puts "-- rows"
moment = Time.utc(2024, 1, 2, 3, 4, 5, 678_901)
ann = User.create!(email: "ann@example.org", admin: true, created_at: moment)
bob = User.create!(email: "bob@example.org")
ann.posts.create!(title: "First", body: %(it's "here"), price: "12.3", photo: "\x00\xFF'".b, settings: { "tags" => ["sea"] })
bob.posts.create!(status: :published, listed: false)
bob.posts.create!(title: "gone").destroy!

answers("what is migrated", "20240102030405") { ActiveRecord::SchemaMigration.pick(:version) }
answers("the environment", "default_env") { ActiveRecord::InternalMetadata.where(key: "environment").pick(:value) }
answers("booleans", "ann@example.org") { User.where(admin: true).pick(:email) }
answers("microseconds", 1) { User.where(created_at: moment).count }
answers("a whole second", 2) { User.where(updated_at: Time.now).count }
answers("a join", "ann@example.org") { User.joins(:posts).where(posts: { body: %(it's "here"), price: "12.3" }).pick(:email) }
answers("an enumeration", 1) { Post.published.where(title: nil, photo: nil, listed: false).count }
answers("bytes", "First") { Post.where(photo: "\x00\xFF'".b).pick(:title) }
answers("an address without case", 1) { User.where(User.arel_table[:email].matches("ANN@example.org")).count }
done("a post without id") { ann.posts.create!(title: "next") }
answers("no id comes twice", 4) { Post.where(title: "next").pick(:id) }
answers("defaults", 1) { Post.draft.where(title: "next", listed: true).count }
done("a user, unless known") { User.insert({ email: bob.email, created_at: moment, updated_at: moment }) }
answers("who was known", 2) { User.count }
refused("an address twice") { User.create!(email: ann.email) }
refused("an author goes") { User.delete(ann.id) }
refused("a post of nobody") { Post.create!(user_id: 99) }
refused("less than nothing") { ann.posts.create!(price: -1) }
